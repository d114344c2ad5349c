/* Two leases of one holder, and its sessions. README.md explains the abstractions; ./check runs the
 * searches. Times are relative, as in lease.pml. There is one clock: timing.smt2 covers drift.
 *
 * A request whose response is used is applied as it is sent, which gives the holder the latest
 * deadline. Its response arrives at any later time, or never. Delayed and duplicated requests are
 * separate steps, which stay enabled forever once such a request could have been sent. */

#define TTL 2
#define A   0
#define B   1   /* the bystander: its attach responses are not delayed, and it is never given up */

mtype = { Detaches, Pages, Moves, Access, Restores, Quotas };
#define in(c)    (config == c)
#define EVICTS   (in(Detaches) || in(Pages))
#define SESSIONS (EVICTS -> 1 : 2)
#define QUOTA    (in(Quotas) -> 1 : 2)
#define PAGE     (in(Pages) -> 1 : 2)   /* detached keys per response */
/* Elsewhere responses arrive at once or never, which keeps the searches small. */
#define SLOW_ATTACH  (in(Detaches) || in(Moves))
#define SLOW_SESSION (!in(Access) && !in(Moves))

/* Rules of the cluster, then of the holder. A search can disable one. */
mtype = { NoResumption, NextID, IDAboveBase, AttachByRenewal, NoAttachAfterEnd, DetachOnEvict,
          DetachOnRelease, DetachKeepsEnd, DetachOneKey, ReportEvict, ReportRelease, ReportMove,
          ReportRevoked, DelayNeverExtends, RetainUntilAcked, RenewByIdentity, AttachByIdentity,
          CheckAttach, DetachRevoked, CountSessions };
mtype = { DetachBeforeTime, FreezeEnd, InvalidateAttach, AwaitAllPages, AwaitDeferredPages, DropOnGap,
          CheckRecordSession, IgnoreOldSession, DropDetachesAll, CarryReleases, PendingOnceSent,
          ConfirmOnlyCarried };
#define rule(r) (disabled != r)

/* Properties and witnesses, as in lease.pml. */
mtype = { SessionEndIsFinal, UniqueIDs, DeadlineIsCovered, EndIsFinal, Undisturbed, NoOrphans,
          OnlyCreator, RevocationEnds, WithinQuota };
mtype = { BothExtended, SurvivedEviction, Resumption, ReorderedResults, ExtendedWhileBehind,
          Gap, CarriedRelease, DelayedRelease, ReleasedWhileHeld,
          CanceledAcquire, MovedBack, SurvivedRevocation, OpenAfterRestore, Exhausted };
#define require(p, c) assert((c) || (goal != 0 && goal != p))
#define witness(w, c) assert(!(c) || goal != w)

mtype config, disabled, goal;
byte bound;   /* a behavior ends with the first step that exceeds this many detachments */

#define max(a, b) ((a) > (b) -> (a) : (b))
#define min(a, b) ((a) < (b) -> (a) : (b))
#define when(c, s) if :: c -> s :: else fi
#define age(t)     t = max(t - 1, 0)

/* The cluster. Sessions are indexed by ID; 0 is none. */
byte left[3];
byte detachments[3];
byte keys[3];       /* bit n is the key of detachment n */
byte acked[3];      /* how many are no longer retained */
byte lastID;
byte own[2];
byte session[2];
bool ended[2];      /* evicted, released or restored */
bool revoked;       /* the holder lacks permission for A */
#define end(k)  max(own[k], left[session[k]])
#define live(k) (end(k) > 0 && !ended[k])

/* History variables. */
byte highestID;
bool restored;
byte grace;       /* the end that A had when somebody else released it */
bool interfered;  /* somebody else has acknowledged detachments */

/* The holder. */
mtype = { Unacquired, Canceled, Holding, GivenUp };
mtype state[2];
byte current, sessionEnd, processed;
byte deferredCount, deferredEnd;   /* a result that waits for its detachments */
byte ownEnd[2];
bool attached[2];
byte named;     /* bit s: a renewal of A that names session s was sent */
bool pending;   /* the release of A is unconfirmed */
#define deadline(k) max(ownEnd[k], (attached[k] -> sessionEnd : 0))

/* Successful responses in flight. Slot 0 of each is received within the step. */
typedef Renewal { bool sent, valid; byte attachedTo, lasts };
typedef Result { byte id, remaining, count, first; bool carried };
Renewal renewal[2];
Result result[2];

hidden byte ok, i, n, was, before[2];

inline detach(k, report) {
  n = session[k];
  when(rule(DetachKeepsEnd), own[k] = end(k));
  session[k] = 0;
  if
  :: left[n] > 0 && report ->
     keys[n] = keys[n] | k << detachments[n];
     detachments[n]++
  :: else
  fi
}

/* An eviction, or the first half of a release. */
inline finish(k, detaches, report) {
  if
  :: live(k) ->
     i = end(1 - k);
     when(!rule(DetachOneKey), left[session[k]] = 0);
     when(detaches, detach(k, report));
     ended[k] = true;
     require(Undisturbed, end(1 - k) == i)
  :: else
  fi
}

/* The key is free after keep, which is 0 unless the release is delayed. The cluster cannot tell who sends it. */
inline release(keep) {
  was = end(A);
  witness(DelayedRelease, live(A) && session[A] != 0 && 0 < keep && keep < was);
  if
  :: live(A) || keep == 0 ->
     finish(A, rule(DetachOnRelease), rule(ReportRelease));
     own[A] = (rule(DelayNeverExtends) -> min(own[A], keep) : keep)
  :: else
  fi;
  require(EndIsFinal, end(A) <= was)
}

inline releaseByOther(keep) {
  witness(ReleasedWhileHeld, attached[A] && deadline(A) > keep);
  when(state[A] == Holding, grace = max(grace, end(A)));
  release(keep)
}

inline renew(k, s, ours) {
  ok = (live(k) || end(k) > 0 && !rule(NoAttachAfterEnd)) && !(ours && k == A && revoked && rule(CheckAttach));
  if
  :: ok ->
     require(RevocationEnds, !(ours && k == A && revoked));
     own[k] = TTL;
     if
     :: left[s] > 0 && session[k] != s && (ours || !rule(AttachByIdentity)) ->
        require(OnlyCreator, ours);
        witness(MovedBack, s < session[k] && attached[k]);
        detach(k, rule(ReportMove));
        session[k] = s
     :: else
     fi
  :: else
  fi
}

inline renewSession(s, acknowledged, carries, ours) {
  witness(CarriedRelease, carries && live(A) && session[A] == s && left[s] > 0);
  when(carries && !revoked, release(0));
  ok = (left[s] > 0 || !rule(NoResumption)) && (ours || !rule(RenewByIdentity));
  when(ok && revoked && session[A] == s && rule(DetachRevoked), detach(A, rule(ReportRevoked)));
  if
  :: ok ->
     require(SessionEndIsFinal, left[s] > 0);
     require(OnlyCreator, ours);
     require(RevocationEnds, !(revoked && session[A] == s));
     require(EndIsFinal, !(ended[A] && session[A] == s || ended[B] && session[B] == s));
     left[s] = TTL;
     acked[s] = (rule(RetainUntilAcked) -> max(acked[s], acknowledged) : detachments[s])
  :: else
  fi
}

inline open() {
  ok = (left[1] > 0) + (left[2] > 0) < QUOTA || !rule(CountSessions);
  witness(Exhausted, !ok);
  if
  :: ok ->
     lastID = (rule(NextID) || left[lastID] > 0 -> lastID + 1 : 1);
     require(UniqueIDs, lastID > highestID);
     witness(OpenAfterRestore, restored && highestID > 0);
     highestID = lastID;
     left[lastID] = TTL;
     require(WithinQuota, (left[1] > 0) + (left[2] > 0) <= QUOTA)
  :: else
  fi
}

/* From a backup older than every session. The hold-off takes the place of each lease. */
inline restore() {
  restored = true;
  lastID = (rule(IDAboveBase) -> highestID : 0);
  for (i : A .. B) { left[i + 1] = 0; session[i] = 0; ended[i] = true; own[i] = TTL }
}

inline acquire(k, outcome) {
  state[k] = outcome; own[k] = TTL; ownEnd[k] = (outcome == Holding -> TTL : 0);
  when(!rule(AttachByRenewal), session[k] = current)
}

inline clearRenewal(r) { renewal[r].sent = 0; renewal[r].valid = 0; renewal[r].attachedTo = 0; renewal[r].lasts = 0 }
inline clearResult(r) { result[r].id = 0; result[r].remaining = 0; result[r].count = 0; result[r].first = 0; result[r].carried = 0 }

inline sendRenewal(k, r) {
  when(k == A && current != 0, named = named | 1 << current);
  renew(k, current, true);
  when(ok, renewal[r].sent = true; renewal[r].valid = true; renewal[r].attachedTo = session[k]; renewal[r].lasts = TTL)
}

inline receiveRenewal(k, r) {
  ownEnd[k] = max(ownEnd[k], renewal[r].lasts);
  when(renewal[r].valid && current != 0 && (renewal[r].attachedTo == current || !rule(CheckRecordSession)), attached[k] = true);
  clearRenewal(r)
}

inline freeze(k) {
  when(rule(FreezeEnd), ownEnd[k] = deadline(k));
  attached[k] = false
}

inline detached(k) {
  freeze(k);
  when(k == A && rule(InvalidateAttach), renewal[1].valid = false)
}

inline sendSession(r) {
  renewSession(current, processed, (pending && rule(CarryReleases)), true);
  if
  :: ok ->
     require(NoOrphans, session[A] != current || state[A] == Holding);
     result[r].id = current; result[r].remaining = TTL; result[r].carried = pending;
     result[r].count = detachments[current]; result[r].first = acked[current]
  :: else
  fi
}

/* After SESSION_LOST, or for any other reason. */
inline dropSession() {
  when(rule(DropDetachesAll), freeze(A); freeze(B));
  current = 0; sessionEnd = 0; processed = 0; deferredCount = 0; deferredEnd = 0; pending = false
}

/* A result counts once every earlier detachment is processed. */
inline extend(r) {
  if
  :: deferredCount <= processed || !rule(AwaitDeferredPages) ->
     witness(ExtendedWhileBehind, deferredEnd > sessionEnd && result[r].count > processed && attached[B]);
     sessionEnd = max(sessionEnd, deferredEnd); deferredCount = 0; deferredEnd = 0
  :: else
  fi;
  if
  :: result[r].count <= processed || !rule(AwaitAllPages) ->
     witness(Resumption, attached[A] && deadline(A) == 0 && result[r].remaining > 0);
     sessionEnd = max(sessionEnd, result[r].remaining)
  :: else -> when(deferredCount == 0, deferredCount = result[r].count; deferredEnd = result[r].remaining)
  fi
}

/* Inside a d_step the first true guard is taken, as in a Go switch. */
inline receiveSession(r) {
  if
  :: result[r].id == 0 || result[r].id != current && rule(IgnoreOldSession)
  :: result[r].first > processed && rule(DropOnGap) ->
     require(Undisturbed, interfered);
     witness(Gap, attached[A]);
     dropSession()
  :: else ->
     witness(ReorderedResults, result[r].count < processed && attached[A]);
     when(!rule(DetachBeforeTime), sessionEnd = max(sessionEnd, result[r].remaining));
     for (i : max(processed, result[r].first) .. min(result[r].first + PAGE, result[r].count) - 1) {
       n = keys[result[r].id] >> i & 1;
       detached(n)
     }
     processed = i;
     extend(r);
     when(result[r].carried || !rule(ConfirmOnlyCarried), pending = false)
  fi;
  clearResult(r)
}

inline giveUp() {
  pending = (rule(PendingOnceSent) -> named >> current & 1 : attached[A]);
  state[A] = GivenUp; ownEnd[A] = 0; attached[A] = false; grace = 0;
  clearRenewal(1)
}

inline tick() {
  for (i : A .. B) { age(left[i + 1]); age(own[i]); age(ownEnd[i]); age(before[i]) };
  age(sessionEnd); age(deferredEnd); age(grace); age(renewal[1].lasts); age(result[1].remaining)
}

#define bySession(k) (own[k] == 0 && deadline(k) == TTL)
inline check() {
  require(DeadlineIsCovered, deadline(A) <= max(end(A), grace) && deadline(B) <= end(B));
  require(Undisturbed, deadline(B) >= before[B] && (deadline(A) >= before[A] || state[A] == GivenUp));
  witness(BothExtended, bySession(A) && bySession(B));
  witness(SurvivedEviction, ended[A] && processed > 0 && end(A) == 0 && bySession(B));
  witness(CanceledAcquire, state[A] == Canceled && end(A) == 0 && bySession(B));
  witness(SurvivedRevocation, revoked && current == 1 && processed > 0 && !ended[A] && end(A) == 0 && bySession(B))
}

#define step(guard, action) d_step { \
  detachments[1] + detachments[2] <= bound && (guard) -> \
  before[A] = deadline(A); before[B] = deadline(B); action; check() }
#define renews(k) (state[k] == Holding && !attached[k])

init {
  c_code {
    now.config = atoi(getenv("CONFIG")); now.bound = atoi(getenv("BOUND"));
    now.disabled = atoi(getenv("DISABLED")); now.goal = atoi(getenv("GOAL"));
  };
  d_step { state[A] = Unacquired; acquire(B, Holding) };
endless:
  do
  :: step(true, tick())

  /* The holder. */
  :: step(state[A] == Unacquired && !restored, acquire(A, Holding))
  :: step(state[A] == Unacquired && in(Detaches), acquire(A, Canceled))
  :: step(current == 0 && highestID < SESSIONS, open(); when(ok, current = lastID; sessionEnd = TTL))
  :: step(current != 0 && highestID < SESSIONS, dropSession())
  :: step(renews(A), sendRenewal(A, 0); receiveRenewal(A, 0))
  :: step(renews(A), sendRenewal(A, 0); clearRenewal(0))
  :: step(renews(A) && SLOW_ATTACH, sendRenewal(A, 1))
  :: step(renewal[1].sent, receiveRenewal(A, 1))
  :: step(renews(B), sendRenewal(B, 0); receiveRenewal(B, 0))
  :: step(current != 0, sendSession(0); receiveSession(0))
  :: step(current != 0, sendSession(0); clearResult(0))
  :: step(current != 0 && SLOW_SESSION, sendSession(1))
  :: step(result[1].id != 0, receiveSession(1))
  :: step(state[A] == Holding, giveUp())
  :: step(state[A] == GivenUp && !revoked, release(0); pending = false)

  /* Its stray requests. */
  :: step(renews(A) && current != 0, named = named | 1 << current)
  :: step(named & 2, renew(A, 1, true))
  :: step(named & 4, renew(A, 2, true))
  :: step(highestID >= 1, renewSession(1, 0, false, true))
  :: step(highestID >= 2, renewSession(2, 0, false, true))
  :: step(state[A] == GivenUp && !revoked, release(0))
  :: step(state[A] == GivenUp && in(Detaches), release(1))
  :: step(current == 0 && highestID < SESSIONS && in(Quotas), open())

  /* Operators and other clients. A bare detach is a forget. */
  :: step(EVICTS, finish(A, rule(DetachOnEvict), rule(ReportEvict)))
  :: step(in(Detaches) || in(Access), releaseByOther(0))
  :: step(in(Detaches), releaseByOther(1))
  :: step(in(Detaches), releaseByOther(TTL))
  :: step((EVICTS || in(Restores)) && live(A), detach(A, true))
  :: step(in(Pages), finish(B, true, true))
  :: step(in(Pages) && live(B), detach(B, true))
  :: step(in(Restores) && !restored, restore())
  :: step(in(Access), revoked = !revoked; when(!revoked && state[A] == GivenUp, named = 0))   /* see NoOrphans in README.md */

  /* A process that shares the holder's identity, or a cluster without authentication. */
  :: step(in(Pages) && current != 0, interfered = true; renewSession(current, detachments[current], false, true))

  /* Another identity that uses the holder's owner name and session ID. */
  :: step(in(Access), renew(A, current, false))
  :: step(in(Access) && current != 0, renewSession(current, detachments[current], false, false))
  od
}
