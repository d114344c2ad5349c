/* One key, its holders, and everything that can happen to them. README.md explains the
 * abstractions; ./check runs the searches.
 *
 * Times are in ticks and relative to the present, so the state is finite although a behavior
 * can be of any length. Any step can be delayed indefinitely, which covers paused processes. */

#define TTL     3
#define MARGIN  1
#define HISTORY 2   /* the setting history-grants */

/* A configuration selects the steps of a search. Replay generates behaviors for the Go test. */
mtype = { TwoHolders, Overlap, Clocks, Operators, Restores, Floors, Replay };
#define in(c)   (config == c || config == Replay)
#define HOLDERS (in(TwoHolders) -> 2 : 1)
#define IDLE    (in(Operators) -> 1 : 0)   /* fsm.MinIdle */

/* Rules. A search can disable one. */
mtype = { CountFromSend, CountRemaining, Margin, StopBeforeRelease, FreshRequestID,
          TermCheck, AnchorAfterOpening, IgnoreWallClock, StampAfterArrival,
          WaitForExpiry, NextEpoch, MatchRequestID, RememberRequests, MatchOwner, MatchEpoch,
          NeverShorten, NoRenewalAfterEnd, NoRenewalIfEvicted, EvictAtEnd, RetireOnlyFree,
          RetireRaisesBase, NeverLowerBase, EpochJump, RestoreAtBase, NoGrantWhileLoading, HoldOff,
          OnlyHolderForgets, GrantKeepsFloor, RetireKeepsFloor, RestoreKeepsFloor };
#define rule(r) (disabled != r)

/* Properties, and witnesses that the model is not vacuous. A search without a goal checks all
 * properties. One with a goal looks only for that violation or witness. */
mtype = { Exclusion, EpochsIncrease, OneGrantPerRequest, EndIsFinal, FloorIsKept };
mtype = { Handoff, Expiry, Resumption, RetriedAcquire, ReorderedRenewals, DeposedLeader,
          EvictedHolder, GrantAfterRetire, GrantAfterRestore };
#define require(p, c) assert((c) || (goal != 0 && goal != p))
#define witness(w, c) assert(!(c) || goal != w)

mtype config, disabled, goal;
byte maxEpoch;   /* a behavior ends with the first step that exceeds it */

#define max(a, b) ((a) > (b) -> (a) : (b))
#define min(a, b) ((a) < (b) -> (a) : (b))

/* The current step: its arguments and its result. All are zero between steps. */
mtype = { Tick, LeaderTick, HolderTick, Elect, StaleEntry, Send, Deliver, Duplicate, Receive,
          GiveUp, Stray, RetireOther, Backup, BeginRestore, LoadRecord, FinishRestore };
mtype = { Noop, Acquire, Renew, Release, Forget, Evict, Retire, RetireIdle, RetireWithFloor };
mtype = { None, Written, Unchanged, Held, Lost, Restoring, InUse, WrongTerm };
mtype step, op, result;
byte slot, argOwner, argEpoch, argTTL, remaining;

/* Both holders use the same owner name, which is the harder case. */
#define OURS   1
#define THEIRS 2
/* Slots 0 and 1 are the attempts of holders 0 and 1. Slot 2 is an overlapping renewal of holder 0. */
#define H (slot % 2)

/* History variables. */
byte highest;    /* the latest epoch that any cluster granted */
bool released;   /* a holder has sent a release of that epoch */
byte erased;     /* the floor that holders have set, unless an operator has discarded it */

#include "cluster.pml"
#include "holder.pml"

/* A request whose response no holder uses: one of a rival or an operator, or a delayed or
 * duplicated one of a holder. It can be anything, except a release that a holder has yet to send. */
inline chooseStray() {
  if
  :: op = Noop
  :: op = Acquire; argTTL = TTL
  :: highest > 0 -> op = Renew; if :: argTTL = TTL :: argTTL = 1 fi
  :: highest > 0 -> op = Release
  :: highest > 0 && in(Operators) -> if :: op = Evict :: op = Forget fi
  :: in(Operators) -> if :: op = Retire :: op = RetireIdle :: op = RetireWithFloor fi
  :: config == Restores -> op = Retire
  :: highest > 0 && config == Floors -> if :: op = Forget :: op = Retire :: op = RetireWithFloor fi
  fi;
  if
  :: op == Renew || op == Release || op == Forget || op == Evict ->
     if
     :: argEpoch = highest
     :: highest > 1 -> argEpoch = highest - 1   /* stands for all earlier ones */
     :: epoch > highest -> argEpoch = epoch     /* of a restored record */
     fi
  :: else
  fi;
  if
  :: op != Release || argEpoch != highest || released -> argOwner = OURS
  :: argOwner = THEIRS
  fi
}

/* Keeps a random behavior from spending all its time in hold-offs. */
#define restoreDue (config != Replay || highest > base + 2)

inline choose() {
  if
  :: slot = 0
  :: HOLDERS == 2 -> slot = 1
  :: config == Overlap && token[0] != 0 -> slot = 2
  fi;
  if
  :: !attempt[slot].open && config != Floors -> step = Send
  :: attempt[slot].open && attempt[slot].outcome == 0 -> step = Deliver
  :: attempt[slot].outcome != 0 -> step = Receive
  :: attempt[slot].open || token[H] != 0 ->
     if
     :: step = Send   /* a retry or a hedge */
     :: attempt[slot].open -> step = Duplicate
     :: step = GiveUp
     fi
  :: slot == 0 -> step = Stray; chooseStray()
  :: slot == 0 || config == Replay ->
     if
     :: step = Tick
     :: DRIFT && sinceGain == TTL - 1 -> step = LeaderTick
     :: DRIFT -> step = HolderTick
     :: step = Elect
     :: in(Clocks) && lag > 0 -> step = StaleEntry
     :: in(Operators) && hasOther && base > 0 && !restoring -> step = RetireOther
     :: (in(Restores) || in(Floors)) && highest > 0 && !loading ->
        if :: step = Backup :: saved.exists && restoreDue -> step = BeginRestore fi
     :: loading -> step = ((saved.epoch != 0 || saved.hasOther) && !loaded -> LoadRecord : FinishRestore)
     fi
  fi
}

inline perform() {
  result = None;
  op = (op == 0 -> Noop : op);
  if
  :: step == Tick || step == LeaderTick || step == HolderTick ->
     if :: step != HolderTick -> tickLeader() :: else fi;
     if :: step != LeaderTick -> tickHolders() :: else fi
  :: step == Elect -> elect()
  :: step == StaleEntry -> staleEntry()
  :: step == Send -> clear(slot); attempt[slot].open = true
  :: step == Deliver || step == Duplicate || step == Stray ->
     if :: step != Stray -> request() :: else fi;
     commit();
     if :: step == Deliver -> respond() :: else fi
  :: step == Receive -> receive()
  :: step == GiveUp -> giveUp()
  :: step == RetireOther -> retireOther()
  :: step == Backup -> backup()
  :: step == BeginRestore -> beginRestore()
  :: step == LoadRecord -> loadRecord()
  :: step == FinishRestore -> finishRestore()
  fi
}

/* A holder that considers the key its own has the latest grant, and does not share it. The first
 * part excludes every rival, so most configurations need only one holder. */
#define hasLatest(h) (usable(h) == 0 || token[h] == highest)
#define exclusive    (hasLatest(0) && hasLatest(1) && (usable(0) == 0 || usable(1) == 0))

init {
#ifdef REPLAY
  config = Replay; maxEpoch = 100;
#else
  /* Read at run time, so that the verifier is compiled once. */
  c_code {
    now.config = atoi(getenv("CONFIG")); now.maxEpoch = atoi(getenv("BOUND"));
    now.disabled = atoi(getenv("DISABLED")); now.goal = atoi(getenv("GOAL"));
  };
#endif
  do
  :: atomic {
       max(highest, base) <= maxEpoch ->
       choose();
       d_step {
         perform();
         require(Exclusion, exclusive);
         require(FloorIsKept, loading || forgotten == erased);
#ifdef REPLAY
         printf("%e %d %e %d %d %d => %e %d record %d %d %d %d %d holders %d %d %d\n",
           step, slot, op, argOwner, argEpoch, argTTL, result, remaining,
           owner, epoch, max(left, 0), evicted, forgotten, usable(0), usable(1), released);
#endif
         step = 0; op = 0; result = 0;
         slot = 0; argOwner = 0; argEpoch = 0; argTTL = 0; remaining = 0
       }
     }
  :: max(highest, base) > maxEpoch -> break
  od
}
