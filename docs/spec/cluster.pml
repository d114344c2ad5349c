/* The replicated state (package fsm). */
byte owner, epoch;   /* of the record; 0 if there is none */
short left;          /* LeaseUntil minus the cluster clock */
bool evicted;
byte forgotten;      /* the forgotten floor */
byte known[2];       /* for how many more grants the history has each holder's current request ID */
byte base;           /* a key without a record continues above it */
bool hasOther = true;   /* a second key, free since its grant at epoch 1, shares the base */
bool loading;        /* a restore is unfinished */
byte holdOff;        /* the time left of the hold-off */

#define over      (left <= 0)
#define restoring (loading && rule(NoGrantWhileLoading) || holdOff > 0)

/* The leader's clock (raftnet/clock.go, term.go). */
short ahead;      /* its reading minus the cluster clock; at TTL + IDLE, every timer has run out */
byte lag;         /* how far it is behind the clock of the deposed leader */
byte termAge;     /* tracked only without AnchorAfterOpening */
byte sinceGain;   /* it gains at most one tick in TTL on the holders, and can lose any number */
#define DRIFT (in(Clocks) || in(Restores))

inline tickLeader() {
  ahead = min(ahead + 1, TTL + IDLE);
  termAge = (rule(AnchorAfterOpening) -> 0 : min(termAge + 1, TTL));
  sinceGain = (DRIFT && step == Tick -> min(sinceGain + 1, TTL - 1) : 0)
}

/* The cluster clock moves to the reading in an entry, and never back. */
hidden short elapsed;
inline advance(reading) {
  elapsed = max(reading, 0);
  left = (epoch == 0 -> 0 : max(left - elapsed, 0 - IDLE));
  holdOff = max(holdOff - elapsed, 0);
  ahead = ahead - elapsed
}

/* A new leader continues from the cluster clock: the time since the last entry is lost. */
inline elect() {
  lag = (in(Clocks) -> max(ahead, 0) : 0);
  if
  :: !rule(AnchorAfterOpening) -> ahead = termAge   /* it stalled for a term after the anchor */
  :: !rule(IgnoreWallClock) -> ahead = TTL          /* its wall clock is ahead */
  :: else -> ahead = 0
  fi;
  termAge = 0
}

/* An entry that was stamped with the clock of an earlier term reaches the log. */
inline staleEntry() {
  witness(DeposedLeader, left > ahead && left <= ahead + lag);
  if
  :: rule(TermCheck) -> result = WrongTerm
  :: else -> advance(ahead + lag)
  fi
}

/* The rules (fsm/apply.go, admin.go). A stray acquire has a request ID that no holder is using. */
#define isKnown (step != Stray && known[H] > 0)
#define isRetry (step != Stray && known[H] == HISTORY || !rule(MatchRequestID))
#define current (epoch != 0 && (owner == argOwner || !rule(MatchOwner)) && \
                 (epoch == argEpoch || !rule(MatchEpoch)))

inline setResult(r) { result = r; remaining = max(left, 0) }

inline grant() {
  witness(Expiry, epoch != 0 && owner == OURS && !released);
  witness(GrantAfterRetire, epoch == 0 && base > 0);
  witness(GrantAfterRestore, epoch > highest);
  epoch = (epoch == 0 -> base + 1 : epoch + rule(NextEpoch));
  require(EpochsIncrease, epoch > highest);   /* so none is granted twice */
  require(OneGrantPerRequest, !isKnown);
  highest = epoch; released = false;
  owner = argOwner; left = argTTL; evicted = false;
  forgotten = (rule(GrantKeepsFloor) -> forgotten : 0);
  known[0] = max(known[0] - 1, 0); known[1] = max(known[1] - 1, 0);
  if :: step != Stray -> known[H] = HISTORY :: else fi;
  setResult(Written)
}

/* These run inside a d_step, where the first true guard is taken, as in a Go switch. */
inline acquire() {
  if
  :: isRetry && owner == argOwner && !over && !evicted -> setResult(Unchanged)
  :: isKnown && rule(RememberRequests) -> setResult(Lost)
  :: !over && rule(WaitForExpiry) -> setResult(Held)
  :: restoring -> result = Restoring; remaining = holdOff
  :: else -> grant()
  fi
}

inline renew() {
  if
  :: !current || over && rule(NoRenewalAfterEnd) || evicted && rule(NoRenewalIfEvicted) -> setResult(Lost)
  :: else ->
     require(EndIsFinal, !over && !evicted);
     left = (rule(NeverShorten) -> max(left, argTTL) : argTTL);
     result = Written; remaining = argTTL
  fi
}

inline release() {
  if
  :: !current -> setResult(Lost)
  :: over -> setResult(Unchanged)
  :: else -> left = 0; setResult(Written)
  fi
}

inline forget() {
  erased = (argEpoch == highest && argOwner == owner && !over -> highest : erased);
  if
  :: (!current || over) && rule(OnlyHolderForgets) -> setResult(Lost)
  :: forgotten == epoch -> setResult(Unchanged)
  :: else -> forgotten = epoch; setResult(Written)
  fi
}

inline evict() {
  if
  :: epoch != argEpoch -> setResult(Lost)
  :: over || evicted -> setResult(Unchanged)
  :: else -> evicted = true; left = (rule(EvictAtEnd) -> left : 0); setResult(Written)
  fi
}

inline removeRecord() {
  owner = 0; epoch = 0; left = 0; evicted = false; forgotten = 0; known[0] = 0; known[1] = 0
}

inline raiseBase(retired) {
  if
  :: !rule(RetireRaisesBase)
  :: !rule(NeverLowerBase) -> base = retired
  :: else -> base = max(base, retired)
  fi
}

inline retire() {
  if
  :: epoch == 0 -> setResult(Unchanged)
  :: !over && rule(RetireOnlyFree) -> setResult(Held)
  :: restoring || op == RetireIdle && left + IDLE > 0 -> result = InUse
  :: op != RetireWithFloor && forgotten > 0 && rule(RetireKeepsFloor) -> result = InUse
  :: else ->
     erased = (op == RetireWithFloor -> 0 : erased);
     raiseBase(epoch); removeRecord(); setResult(Written)
  fi
}

inline retireOther() {
  advance(ahead);
  raiseBase(1); hasOther = false; result = Written
}

/* The leader stamps an entry, and it is applied (raftnet/proposer.go). The result depends only on
 * the stamp and the log order, so a slow commit is a slow response, and a lost entry a lost request. */
inline commit() {
  if :: rule(StampAfterArrival) || step == Stray -> advance(ahead) :: else fi;
  if
  :: op == Noop
  :: op == Acquire -> acquire()
  :: op == Renew -> renew()
  :: op == Release -> release()
  :: op == Forget -> forget()
  :: op == Evict -> evict()
  :: else -> retire()
  fi
}

/* Backup and restore (admin/backup/restore.go, fsm/restore_apply.go). */
typedef Saved { bool exists, hasOther; byte owner, epoch, forgotten, top };
Saved saved;
bool loaded;   /* the records of an unfinished restore */

inline backup() {
  saved.exists = true; saved.hasOther = in(Operators) && hasOther;
  saved.top = (rule(EpochJump) -> 0 : max(base, epoch));
  saved.owner = owner; saved.epoch = epoch; saved.forgotten = forgotten
}

/* Assumed: the wall clock in microseconds exceeds every epoch so far. */
#define wallClock (max(highest, base) + 1)

/* The old cluster stops, and a new one takes its place. Holders and messages survive. */
inline beginRestore() {
  base = (rule(EpochJump) -> wallClock : saved.top + 1);
  removeRecord(); hasOther = false;
  erased = saved.forgotten;   /* a forget after the backup is lost */
  loading = true; holdOff = 0; ahead = 0; lag = 0
}

inline loadRecord() {
  advance(ahead);
  owner = saved.owner; forgotten = (rule(RestoreKeepsFloor) -> saved.forgotten : 0);
  epoch = (rule(RestoreAtBase) && saved.epoch != 0 -> base : saved.epoch);
  hasOther = saved.hasOther; loaded = true
}

inline finishRestore() {
  advance(ahead);
  loading = false; loaded = false; holdOff = (rule(HoldOff) -> TTL : 0)
}
