/* The handover of one key's database, and its garbage collection. README.md explains the
 * abstractions; ./check runs the searches. binding.pml adds a second cluster.
 *
 * Each epoch is a process. The key can be granted again at any time, and a former owner continues
 * for as long as it likes, which also stands for its late uploads. A process that stops has crashed.
 * The content of a database is the set of its commits. */

mtype = { Handover, Starts, Collects, Forgets, Loses, Vanishes, Reappears };
#define in(c) (config == c)
#define COLLECTS (in(Collects) || in(Reappears))
#define INDEXES  (in(Forgets) || in(Vanishes))
#define COMMITS  (me == 3 && !in(Handover) -> 0 : 2)

mtype = { UploadBeforeResponse, CheckAfterUpload, EpochPrefix, MarkBeforeServing, FollowMarker,
          DeferMarker, MarkBeforeFirstFile, CheckAfterMarker, CheckEvenIfFound, MarkAfterStart, UploadAfterStart,
          OneFileForStart, MergeWithinEpoch, FinishMerge, AbsorbFromListing, MarkBeforeDelete, ConfirmBeforeDelete,
          KeepChain, KeepStrays, KeepBasesOfStrays, RequireMarkedVersion, CheckIndex, IndexAfterMarker,
          IndexBeforeResponse, RepairIndex, IgnoreForgotten, IgnoreForgottenIndex };
#define rule(r) (disabled != r)

/* Properties and witnesses, as in lease.pml. */
mtype = { NothingLost, NothingReturns, Restorable, ForgottenStaysErased, LeavesNoObject, StartIsAtomic,
          NothingDestroyed, Exportable };
mtype = { LateUploadIgnored, ContinuedChain, AbsorbedFile, LateMerge, LateSnapshot, RestoredAfterDelete,
          ServedWithoutObjects, Refused, StartStored, WrittenAfterForget, LossDetected, AbsenceDetected, StrayKept };
#define require(p, c) assert((c) || (goal != 0 && goal != p))
#define witness(w, c) assert(!(c) || goal != w)

mtype config, disabled, goal;
byte bound;   /* epochs, up to 3 */

#define when(c, s) if :: c -> s :: else fi
#define bit(n)      (1 << (n))
#define below(n)    (bit(n) - 1)
#define has(set, x) (((set) & (x)) != 0)
#define lowest(set) ((set) & -(set))

/* An epoch has up to two commits and two versions. Version 0 is the empty database. */
#define version(e, n)  (2 * ((e) - 1) + (n))
#define epochOf(v)     (((v) + 1) / 2)
#define commitsUpTo(e) below(version(e, 2) + 1)

/* A set of objects has a bit for each marker, and for each pair of a version and an earlier base. */
#define files(v, from) ((from) << (v) * ((v) - 1) / 2)            /* from is a set of versions */
#define bases(set, v)  ((set) >> (v) * ((v) - 1) / 2 & below(v))  /* the inverse */
#define widest(set, v) lowest(bases(set, v))
#define FILES     below(21)
#define OPENED(e) bit(19 + 2 * (e))
#define CLOSED(e) bit(20 + 2 * (e))
#define upTo(e)   (below((e) * (2 * (e) + 1)) | below(2 * (e)) << 21)   /* the objects of the epochs 1 to e */

/* The cluster. */
byte epoch, forgottenAt;
#define held (epoch == me)
#define REMEMBERED (rule(IgnoreForgotten) -> objects & ~upTo(forgottenAt) : objects)
#define INDEXED    (entry > (rule(IgnoreForgottenIndex) -> forgottenAt : 0))

/* The store. */
int objects;
int doomed;                  /* their deletion was requested, so each listing may or may not have them */
byte opened[4], closed[4];   /* the versions in the markers */
byte content[7];             /* by version */
byte entry;                  /* the epoch in the index entry, or 0 */

/* History variables. */
bool committed;   /* the application has committed, other than in a start that has not succeeded */
byte observed;    /* a client has seen these commits */
byte missed;      /* a client has seen that these commits of former owners are absent */
byte erased;
bool misled;      /* objects were absent from a listing */
bool unlucky;     /* the owner that missed them has deleted files of earlier epochs */

/* These have a value only within a d_step. */
hidden byte i, newest, intact, proven, kept, covered;
hidden int garbage, visible;

inline pick(set, x) {
  x = 1;
  do
  :: has(set, x) -> break
  :: (set) >= 2 * x -> x = 2 * x
  od;
  skip
}

/* Adds any subset of from to set, and empties from. */
inline addAny(set, from) {
  do
  :: from == 0 -> break
  :: from != 0 -> from = from ^ lowest(from)
  :: from != 0 -> set = set | lowest(from); from = from ^ lowest(from)
  od;
  skip
}

/* The highest epoch determines the head. */
inline findHead(set, v) {
  v = 0;
  for (i : 1 .. 3) {
    when(has(set, OPENED(i)) && rule(FollowMarker), v = opened[i]);
    when(bases(set, version(i, 1)) != 0, v = version(i, 1));
    when(bases(set, version(i, 2)) != 0, v = version(i, 2));
    when(has(set, CLOSED(i)) && rule(RequireMarkedVersion), v = closed[i])
  };
  skip
}

/* A chain is the set of versions that its files connect. It includes version 0 unless it has a gap. */
inline findChain() {
  chain = bit(head);
  for (i : 0 .. 5) { when(has(chain, bit(6 - i)), chain = chain | widest(seen, 6 - i)) };
  skip
}

/* Finds the versions whose chain in set has neither a gap nor a doomed file. */
inline findIntact(set) {
  intact = 1;
  for (i : 1 .. 6) { when(has(intact, widest(set, i) & ~bases(doomed, i)), intact = intact | bit(i)) };
  skip
}

/* Retains no history and no earlier marker, which is the most that garbage collection may delete. */
inline findGarbage() {
  garbage = seen & upTo(me - 1) & ~FILES;
  proven = bit(head);
  kept = (rule(KeepChain) -> bit(head) : 0);
  i = 6;
  do
  :: i == 0 -> break
  :: else ->
     if
     :: has(proven, bit(i)) || !rule(KeepStrays) ->
        proven = proven | bases(seen, i) | bit(version(epochOf(i), 1));
        when(has(seen, OPENED(epochOf(i))), proven = proven | bit(opened[epochOf(i)]));
        garbage = garbage | files(i, bases(seen, i))
     :: else -> when(rule(KeepBasesOfStrays), kept = kept | bit(i))
     fi;
     when(has(kept, bit(i)), garbage = garbage & ~files(i, widest(seen, i)); kept = kept | widest(seen, i));
     i--
  od;
  skip
}

inline store(o) { objects = objects | (o); seen = seen | (COLLECTS -> (o) : 0) }

inline upload() {
  witness(AbsorbedFile, base > 1 && base < bit(head));
  uploads++;
  head = version(me, uploads);
  pending = (rule(OneFileForStart) -> 0 : pending ^ lowest(pending));
  require(StartIsAtomic, !starting && !has(pending, ofStart));
  witness(StartStored, ofStart != lowest(ofStart));
  content[head] = database & ~pending;
  when(!rule(EpochPrefix), content[version(epoch, uploads)] = database);
  store(files(head, base));
  chain = chain & (2 * base - 1) | bit(head);
  base = 0; ofStart = 0
}

/* Merges the files of the chain from base to last. */
#define SKIPPED (chain & (last - 1) & ~(2 * base - 1))
#define ACROSS  has(SKIPPED, below(version(me, 1)))
#define MERGED  files(version(me, (last == bit(version(me, 1)) -> 1 : 2)), base)
inline merge() {
  if
  :: SKIPPED != 0 && (!ACROSS || base == 1 || !rule(MergeWithinEpoch)) ->
     witness(LateMerge, base > 1 && has(objects, OPENED(me + 1)));
     witness(LateSnapshot, ACROSS && has(objects, OPENED(me + 1)));
     if
     :: !rule(FinishMerge) && abandoned == 0 -> abandoned = MERGED
     :: else -> store(MERGED); chain = chain & ~SKIPPED
     fi
  :: else
  fi;
  base = 0; last = 0
}

inline collect() {
  findGarbage();
  unlucky = unlucky || (blind && has(garbage, FILES & upTo(me - 1)));
  witness(StrayKept, has(observed, ~database) && !blind && has(garbage, FILES));
  if :: in(Collects) -> doomed = doomed | garbage :: else -> objects = objects & ~garbage fi;
  seen = seen & ~garbage
}

/* A response can only make a property fail sooner, so an owner sends one whenever the gate allows it. */
#define GATE ((pending == 0 || !rule(UploadBeforeResponse)) && (held || !rule(CheckAfterUpload)) && \
  (!found || !rule(MarkBeforeServing)) && (indexed || database == 0 || !INDEXES || !rule(IndexBeforeResponse)) && \
  !starting && me > forgottenAt)
inline checkContent(commitSet) {
  require(NothingLost, !has(observed & ~erased, ~commitSet) || (misled && in(Reappears)));
  require(NothingReturns, !has(missed, commitSet) || (misled && !in(Loses)));
  require(ForgottenStaysErased, !has(erased, commitSet))
}
inline respond() {
  checkContent(database);
  witness(ServedWithoutObjects, objects == 0);
  witness(ContinuedChain, chain == below(version(2, 1) + 1));
  witness(WrittenAfterForget, has(erased, observed) && database != 0);
  observed = observed | database;
  missed = missed | commitsUpTo(me - 1) & ~database
}

/* Its listing and its read of the index entry begin with the grant, when the store has the objects in seen. */
proctype owner(byte me; byte floor; int seen; bool indexed) {
  int unsure, abandoned;
  byte head, chain, base, last;
  byte database, pending, ofStart;   /* sets of commits */
  byte commits, uploads;
  bool found;                        /* it has listed an object, and has yet to store its marker */
  bool blind;                        /* objects were absent from its listing */
  bool marked, mayUpload, starting;

  atomic {   /* the listing ends */
    unsure = objects & ~upTo(floor) & upTo(me - 1) & (~seen | doomed);
    seen = seen & objects & ~unsure;
    addAny(seen, unsure);
    if
    :: skip
    :: in(Loses) && has(seen, CLOSED(me - 1)) -> pick(seen, unsure); seen = seen ^ unsure; unsure = 0; blind = true
    :: in(Vanishes) && seen != 0 -> seen = 0; blind = true
    :: in(Reappears) && me == 2 -> unsure = seen; seen = 0; addAny(seen, unsure); blind = true
    fi;
    d_step {
      misled = misled || blind;
      found = seen != 0;
      findHead(seen, head);
      findChain();
      witness(LossDetected, blind && !has(chain, 1));
      witness(AbsenceDetected, !found && indexed);
      witness(LateUploadIgnored, head == 1 && bases(seen, 2) != 0);
      witness(RestoredAfterDelete, has(chain, 1) && head > 0 && has(doomed & ~seen, FILES))
    };
    when(!has(chain, 1) || (!found && indexed && rule(CheckIndex)), goto done);   /* it lists again, or fails */
    database = content[head];
    indexed = indexed || (found && !rule(RepairIndex));
    starting = in(Starts);
    mayUpload = !found && held && !rule(MarkBeforeFirstFile);
    when(!COLLECTS, seen = 0; blind = false)
  };

  do
  :: atomic {
       if
       :: d_step {   /* the application commits */
            commits < COMMITS && (pending == 0 || starting) ->
            commits++;
            pending = pending | bit(version(me, commits));
            database = database | pending;
            if :: starting -> ofStart = pending :: else -> committed = true fi
          }
       :: starting -> starting = false; committed = committed || pending != 0   /* start succeeds */
       :: starting -> witness(Refused, pending != 0 && objects == 0); goto done
       :: d_step {   /* the opened marker, and then the check of the lease */
            !marked && uploads == 0 && (!starting || !rule(MarkAfterStart) || !rule(UploadAfterStart)) &&
            (found || pending != 0 || !rule(DeferMarker)) ->
            opened[me] = head;
            store(OPENED(me));
            mayUpload = held || !rule(CheckAfterMarker) || (found && !rule(CheckEvenIfFound));
            marked = true;
            found = false
          }
       :: INDEXES && !indexed && (marked || !rule(IndexAfterMarker)) -> entry = me; indexed = true
       :: mayUpload && pending != 0 && (!starting || !rule(UploadAfterStart)) ->
          if :: uploads == 0 -> pick(chain, base) :: else -> base = bit(head) fi;   /* the first file can absorb */
          d_step { upload() }
       :: COLLECTS && uploads > 0 ->   /* a merge ends at a version of this epoch */
          pick(chain & ~below(version(me, 1)), last);
          pick(chain & (last - 1), base);
          d_step { merge() }
       :: has(abandoned, ~objects) -> objects = objects | abandoned
       :: d_step {   /* it lists again, and the head stays the marked one */
            in(Collects) && marked && commits == 0 && has(objects & upTo(me) & ~doomed, ~seen) ->
            seen = seen | objects & upTo(me) & ~doomed;
            when(rule(AbsorbFromListing), findChain())
          }
       :: COLLECTS && (held || !rule(ConfirmBeforeDelete)) && (marked || !rule(MarkBeforeDelete)) ->
          d_step { collect() }
       :: in(Forgets) && held -> forgottenAt = me; erased = commitsUpTo(me)
       :: in(Loses) && uploads > 0 -> closed[me] = head; store(CLOSED(me)); goto done
       :: skip
       fi;
       d_step { when(GATE, respond()) }
     }
  od;
done:
  atomic {
    seen = 0; head = 0; chain = 0; database = 0; pending = 0; ofStart = 0; commits = 0; uploads = 0;
    indexed = false; found = false; marked = false; mayUpload = false; starting = false; blind = false
  }
}

/* What a further owner would find, whichever deletions have arrived by then. */
inline checkStore() {
  visible = REMEMBERED;
  findHead(visible, newest);
  findIntact(objects);
  require(Restorable, has(intact, bit(newest)) && (visible != 0 || !INDEXED));
  checkContent(content[newest]);
  require(LeavesNoObject, committed || (objects == 0 && entry == 0));

  covered = 0;
  for (i : 1 .. 6) { when(has(intact, bit(i)), covered = covered | content[i]) };
  require(Exportable, !has(observed, ~covered) || unlucky);

  covered = 0;
  for (i : 1 .. 6) {
    for (kept : 0 .. i - 1) {
      when(has(objects & ~doomed, files(i, bit(kept))), covered = covered | content[i] & ~content[kept])
    }
  };
  require(NothingDestroyed, !has(observed, ~covered))
}

init {
  c_code {
    now.config = atoi(getenv("CONFIG")); now.bound = atoi(getenv("BOUND"));
    now.disabled = atoi(getenv("DISABLED")); now.goal = atoi(getenv("GOAL"));
  };
  do
  :: d_step { checkStore() }
  :: atomic { epoch < bound -> epoch++; run owner(epoch, forgottenAt, REMEMBERED, INDEXED) }
  od
}
