/* The handover of one key's database, and its garbage collection. README.md explains the
 * abstractions; ./check runs the searches.
 *
 * Each epoch is a process. The key can be granted again at any time, and a former owner continues
 * for as long as it likes, which also stands for its late uploads. A process that stops has crashed.
 * The content of a database is the set of its commits. The last epoch only restores. */

mtype = { Handover, Collects, Forgets, Loses };
#define in(c) (config == c)
/* Deletions multiply the states. With them, no owner stops as planned, and only the first commits twice. */
#define DELETES (in(Collects) || in(Forgets))
#define COMMITS (me > 1 && DELETES -> 1 : 2)

mtype = { UploadBeforeResponse, CheckAfterUpload, EpochPrefix, MarkBeforeServing, FollowMarker,
          ConfirmBeforeDelete, KeepOrigin, IgnoreForgotten, RequireMarkedVersion };
#define rule(r) (disabled != r)

/* Properties and witnesses, as in lease.pml. */
mtype = { NothingLost, NothingReturns, Restorable, ForgottenStaysErased };
mtype = { LateUploadIgnored, RestoredThroughMarker, RestoredAfterDelete, LossDetected };
#define require(p, c) assert((c) || (goal != 0 && goal != p))
#define witness(w, c) assert(!(c) || goal != w)

mtype config, disabled, goal;
byte bound;   /* epochs, up to 4 */

#define when(c, s) if :: c -> s :: else fi

/* An epoch has up to two commits and five objects, each a bit in a set. */
#define OPENED 0   /* the marker of the version that it has restored */
#define CLOSED 1   /* the marker of its last version */
#define FIRST  2   /* the snapshot with its first commit */
#define SECOND 3   /* the changes of its second commit */
#define MERGED 4   /* the compaction of both */
#define object(e, o)   (1 << (5 * ((e) - 1) + (o)))
#define before(e)      (object(e, 0) - 1)
#define files(e)       (7 * object(e, FIRST))
#define has(set, e, o) (((set) & object(e, o)) != 0)

/* A version is an epoch and a transaction. 0 is the empty database. */
#define version(e, t) (2 * ((e) - 1) + (t))
#define epochOf(v)    (((v) + 1) / 2)
#define complete(set, v) (v == 0 || (v % 2 == 1 -> has(set, epochOf(v), FIRST) : \
  has(set, epochOf(v), MERGED) || (has(set, epochOf(v), FIRST) && has(set, epochOf(v), SECOND))))

/* The cluster. */
byte epoch, forgottenAt;
#define held (epoch == me)

/* The store. */
short objects;
short doomed;       /* their deletion was requested, and happens at any later time */
short changed[5];   /* created or deleted during the listing of an epoch, which may or may not see them */
bool listing[5];
byte opened[4], closed[4];   /* the versions in the markers */
byte content[7];             /* by version */

/* History variables. */
byte committed;
byte observed;   /* a client has seen these commits */
byte missed;     /* a client has seen that these commits of former owners are absent */
byte erased;
bool lost;       /* the store has lost an object */

hidden byte i;

inline toggle(o) {
  objects = objects ^ (o);
  for (i : 1 .. 4) { when(listing[i], changed[i] = changed[i] | (o)) };
  skip
}

/* The newest epoch in the listing determines the version to restore. */
inline chooseHead() {
  for (i : 1 .. 3) {
    when(has(seen, i, OPENED) && rule(FollowMarker), head = opened[i]);
    when(has(seen, i, FIRST), head = version(i, 1));
    when(has(seen, i, SECOND) || has(seen, i, MERGED), head = version(i, 2));
    when(has(seen, i, CLOSED) && rule(RequireMarkedVersion), head = closed[i])
  };
  skip
}

inline pick(set, o) {
  o = 1;
  do
  :: ((set) & o) != 0 -> break
  :: (set) >= 2 * o -> o = 2 * o
  od
}

proctype owner(byte me; byte floor) {
  short seen, o, garbage;
  byte head, database, commits, uploads;
  bool disturbed, merged;

  listing[me] = true;
  atomic {
    seen = objects;
    disturbed = changed[me] != 0;
    do
    :: changed[me] == 0 -> break
    :: else ->
       o = changed[me] & -changed[me];
       changed[me] = changed[me] ^ o;
       if :: seen = seen ^ o :: skip fi
    od;
    o = 0;
    listing[me] = false;
    when(rule(IgnoreForgotten), seen = seen & ~before(floor + 1));
    when(seen > before(me), goto done);   /* the key has a newer owner */
    chooseHead();
    if
    :: complete(seen, head)
    :: else ->
       require(Restorable, !held || disturbed || lost);   /* a disturbed listing is repeated */
       witness(LossDetected, lost);
       goto done
    fi;
    disturbed = false
  };
  atomic {   /* the download */
    require(Restorable, complete(seen & objects, head) || !held || lost);
    when(!complete(seen & objects, head), goto done);
    database = content[head];
    witness(RestoredThroughMarker, head > 0 && has(seen, 2, OPENED) && epochOf(head) == 1);
    witness(LateUploadIgnored, head == 1 && has(seen, 1, SECOND));
    witness(RestoredAfterDelete, head == 2 && !has(seen, 1, FIRST));
    when(!in(Collects) || me == bound, seen = 0)
  };
  atomic { when(me < bound && rule(MarkBeforeServing), opened[me] = head; toggle(object(me, OPENED))) };
  atomic { when(!held, goto done) };

end:
  do
  :: d_step {   /* the application commits */
       me < bound && commits == uploads && commits < COMMITS ->
       commits++;
       database = database | 1 << version(me, commits);
       committed = committed | database
     }
  :: d_step {   /* an upload */
       uploads < commits ->
       uploads++;
       head = version(me, uploads);
       content[head] = database;
       when(!rule(EpochPrefix) && epoch < bound, content[version(epoch, uploads)] = database);
       toggle(object(me, FIRST + uploads - 1))
     }
  :: d_step {   /* a response passes the gate */
       (uploads == commits || !rule(UploadBeforeResponse)) && (held || !rule(CheckAfterUpload)) && me > forgottenAt ->
       require(NothingLost, (observed & ~erased & ~database) == 0);
       require(NothingReturns, (missed & database) == 0);
       require(ForgottenStaysErased, (erased & database) == 0);
       observed = observed | database;
       missed = missed | committed & ~database
     }
  :: d_step { in(Collects) && uploads == 2 && !merged -> merged = true; toggle(object(me, MERGED)) }
  :: d_step {   /* garbage collection that retains no history, which is the most that it may delete */
       in(Collects) && me < bound && (held || !rule(ConfirmBeforeDelete)) ->
       garbage = seen;
       when(head > 0 && rule(KeepOrigin), garbage = garbage & ~files(epochOf(head)));
       when(merged, garbage = garbage | object(me, FIRST) | object(me, SECOND));
       doomed = doomed | garbage & objects;
       garbage = 0
     }
  :: d_step {
       in(Forgets) && held && me < bound ->
       forgottenAt = me;
       erased = (2 << version(me, 2)) - 1
     }
  :: atomic { uploads > 0 && !DELETES -> closed[me] = head; toggle(object(me, CLOSED)); goto done }
  od;
done:
  atomic { seen = 0; head = 0; database = 0; commits = 0; uploads = 0; disturbed = false; merged = false }
}

init {
  short o;
  c_code {
    now.config = atoi(getenv("CONFIG")); now.bound = atoi(getenv("BOUND"));
    now.disabled = atoi(getenv("DISABLED")); now.goal = atoi(getenv("GOAL"));
  };
#define DELETABLE (objects & (doomed | before(forgottenAt + 1)))
end:
  do
  :: atomic { epoch < bound -> epoch++; run owner(epoch, forgottenAt) }
  :: atomic { DELETABLE != 0 -> pick(DELETABLE, o); toggle(o); doomed = doomed & ~o; o = 0 }
  :: atomic {   /* after a planned stop, the store loses any object of that epoch */
       in(Loses) && !lost && epoch > 0 && has(objects, epoch, CLOSED) ->
       pick(objects & ~before(epoch), o);
       toggle(o);
       lost = true;
       o = 0
     }
  od
}
