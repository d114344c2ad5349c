/* The binding of a store to a cluster, and "database adopt". README.md explains the abstractions;
 * ./check runs the searches.
 *
 * There is one tenant. Each proxy is a process that acquires it once, and stores a marker and one
 * commit. database.pml has the details of that. Any step can be delayed indefinitely. */

mtype = { Replaces, Moves, Clones, Rehearses, Erases };
#define in(c) (config == c)
#define PROXIES (in(Rehearses) -> 0 : (in(Erases) -> 1 : 2))
#define COPIES  (in(Moves) || in(Rehearses))
#define CLONES  (in(Clones) || in(Rehearses))

mtype = { CompareAtStartup, RereadRecord, ConfirmBeforeWrite, ConfirmAfterWrite, CountFromReadStart,
          ConfirmBeforeDelete, MarkManifest, MarkRecord, KeepFormerBinding, Evict, Wait, WaitAgain, NewGeneration,
          RetireFloors, RetireAfterWait, CompareData, CompareClusters, KeepOwnFloors, EraseAllGenerations,
          RereadBeforeErasure, MarkBeforeErasure, ConfirmErasure };
#define rule(r) (disabled != r)

/* Properties and witnesses, as in lease.pml. */
mtype = { NothingLost, FormerIsFenced, ForgottenStaysErased };
mtype = { WrittenAfterAdopt, RepeatedAfterCrash, LateUploadRejected, FloorRetired, GenerationKept,
          ErasedAfterAdopt };
#define require(p, c) assert((c) || (goal != 0 && goal != p))
#define witness(w, c) assert(!(c) || goal != w)

mtype config, disabled, goal;
byte bound;   /* runs of adopt, up to 3 */

#define when(c, s) if :: c -> s :: else fi
#define bit(n)      (1 << (n))
#define has(set, x) (((set) & (x)) != 0)

/* The store at HERE is bound to cluster A. THERE is B's own store, or a copy of the first. */
#define A     1
#define B     2
#define CLONE 3   /* restored from a backup of A */
#define HERE  0
#define THERE 1

/* A binding: store ID, cluster, location and generation. 0 means that the cluster or store does not exist yet. */
#define binding(s, c, l, g) ((c) | (l) << 2 | (s) << 3 | (g) << 4)
#define clusterOf(b)    ((b) & 3)
#define locationOf(b)   ((b) >> 2 & 1)
#define storeOf(b)      ((b) >> 3 & 1)
#define generationOf(b) ((b) >> 4 & 3)
#define ADOPTING        64
#define sameData(a, b)  (storeOf(a) == storeOf(b) && generationOf(a) == generationOf(b))

/* The clusters. holder is the proxy that has the lease, or 0. */
byte record[4], epoch[4], floor[4], holder[4];
#define isBound(c, l) (record[c] == manifest[l] && (record[c] & (ADOPTING | 7)) == binding(0, c, l, 0))

/* The stores. Bit p in a set stands for the marker, the file or the commit of proxy p. */
#define SEED    0   /* an earlier owner */
#define ERASER  3
byte manifest[2];
byte recent[2];   /* the former manifest, while a read of it can be recent enough to count */
byte markers[2], files[2], doomed[2];
#define storeEpoch(g, e) (32 * (g) + 2 * (e))
byte rank[4];       /* the store epoch of a proxy; one more than that of the floor for the eraser */
byte restored[4];   /* the commits in the version that it has marked */
byte needs[4];      /* the files of that version's chain */
byte snapshots;     /* the files that need no others */
#define confirmed(l, b) (manifest[l] == b || recent[l] == b)
#define rankOfFloor(b, f) (f == 0 -> 0 : storeEpoch(generationOf(b), f) + 1)

/* History variables. */
byte acknowledged[2], erased;
byte lastOf[4], lastAt[2];   /* the last complete binding of each cluster and of each store */

/* These have a value only within a d_step. */
hidden byte i, j, top, content, chain;

/* Finds the highest store epoch above the floor f, and the commits and files of its head. */
#define forgotten(p, b, f) (rank[p] <= rankOfFloor(b, f) && \
  (rule(EraseAllGenerations) || rank[p] >= storeEpoch(generationOf(b), 0)))
inline findHead(l, b, f) {
  top = 0; content = 0; chain = 0;
  for (i : 0 .. 3) {
    if
    :: has(markers[l], bit(i)) && rank[i] > top && !forgotten(i, b, f) ->
       top = rank[i];
       content = restored[i] | files[l] & bit(i);
       chain = (has(files[l] & snapshots, bit(i)) -> 0 : needs[i]) | files[l] & bit(i)
    :: else
    fi
  };
  skip
}

/* It has acquired the lease in cluster c, with the floor f, and has reread the record. Each check follows its
 * upload immediately, which is when it is most likely to pass. */
proctype proxy(byte me; byte c; byte l; byte b; byte f) {
  d_step {   /* the listing */
    findHead(l, b, f);
    if :: top < rank[me] -> restored[me] = content; needs[me] = chain :: else -> c = 0 fi;
    f = 0
  };
  d_step {   /* the marker */
    c != 0 ->
    markers[l] = markers[l] | bit(me);
    when(holder[c] != me || (!confirmed(l, b) && rule(ConfirmAfterWrite)), c = 0)
  };
  atomic {   /* the file */
    c != 0 ->
    if :: skip :: in(Clones) -> snapshots = snapshots | bit(me) fi;
    d_step {
      files[l] = files[l] | bit(me);
      witness(LateUploadRejected, holder[c] == me && lastAt[l] != b);
      if
      :: holder[c] == me && (confirmed(l, b) || !rule(ConfirmAfterWrite)) ->   /* the response */
         require(FormerIsFenced, lastOf[c] == b && lastAt[l] == b);
         witness(WrittenAfterAdopt, generationOf(b) > 0 && has(restored[me], bit(1)));
         acknowledged[l] = acknowledged[l] | restored[me] | bit(me)
      :: else
      fi;
      if
      :: holder[c] == me && (confirmed(l, b) || !rule(ConfirmBeforeDelete)) && has(snapshots, bit(me)) ->
         doomed[l] = doomed[l] | needs[me]
      :: else
      fi;
      c = 0
    }
  }
}

/* The erasure of a forgotten tenant, by a proxy that has read the floor f, and then the record. */
proctype eraser(byte l; byte b; byte f) {
  d_step {
    rank[ERASER] = rankOfFloor(b, f);
    when(rule(MarkBeforeErasure), markers[l] = markers[l] | bit(ERASER));
    when(!confirmed(l, b) && rule(ConfirmErasure), f = 0)
  };
  d_step {
    for (i : 0 .. 2) { when(has(files[l], bit(i)) && forgotten(i, b, f), doomed[l] = doomed[l] | bit(i)) };
    witness(ErasedAfterAdopt, generationOf(b) > 0 && has(doomed[l], bit(SEED)))
  }
}

inline pickCluster() { if :: c = A :: record[B] != 0 -> c = B :: record[CLONE] != 0 -> c = CLONE fi }

inline reset() { step = 0; c = 0; l = 0; next = 0; raise = false; repeated = false }

inline retire() {
  when(raise && markers[l] != 0 && rule(RetireFloors), witness(FloorRetired, floor[c] != 0); floor[c] = 0)
}

/* The generation and the floors are kept if the cluster's epochs and floors concern this very data. */
#define SUCCESSOR (c == CLONE && clusterOf(manifest[l]) == A && (clusterOf(record[c]) == A || !rule(CompareClusters)))
#define KEEPS ((clusterOf(manifest[l]) == c || SUCCESSOR) && (sameData(record[c], manifest[l]) || !rule(CompareData)))

/* The runs of adopt, one at a time. Each can crash before any step. */
proctype operator() {
  byte runs, step, c, l, next;
  bool raise, repeated;

  do
  :: atomic {
       step == 0 && runs < bound ->
       pickCluster();
       if :: l = HERE :: COPIES && manifest[THERE] != 0 -> l = THERE fi;
       d_step {
         raise = !KEEPS || !rule(KeepOwnFloors);
         next = binding(storeOf(manifest[l]), c, l, generationOf(manifest[l]) + (raise && rule(NewGeneration)));
         repeated = has(manifest[l], ADOPTING);
         when(!repeated, recent[l] = manifest[l]);
         when(!rule(KeepFormerBinding), manifest[l] = manifest[l] & ~3 | c; record[c] = manifest[l] | ADOPTING);
         when(rule(MarkManifest), manifest[l] = manifest[l] | ADOPTING);
         when(!rule(RetireAfterWait), retire());
         runs++;
         step++
       }
     }
  :: d_step { step == 1 -> when(rule(MarkRecord), record[c] = record[c] | ADOPTING); step++ }
  :: d_step { step == 2 -> when(rule(Evict), holder[c] = 0); step++ }
  :: d_step {
       step == 3 ->   /* the wait, after which no earlier read of the manifest counts */
       when(rule(Wait) && rule(CountFromReadStart) && (rule(WaitAgain) || !repeated), recent[l] = 0);
       step++
     }
  :: d_step { step == 4 -> when(rule(RetireAfterWait), retire()); step++ }
  :: d_step {
       step == 5 ->
       when(!has(manifest[l], ADOPTING), recent[l] = manifest[l]);
       manifest[l] = next;
       when(raise && rule(KeepOwnFloors), erased = 0);   /* the former floors are discarded */
       step++
     }
  :: d_step {
       step == 6 ->
       record[c] = next; lastOf[c] = next; lastAt[l] = next;
       witness(RepeatedAfterCrash, repeated);
       witness(GenerationKept, c == CLONE && !raise && floor[c] != 0);
       reset()
     }
  :: d_step { step > 0 && runs < bound -> reset() }   /* a crash */
  od
}

/* What a further owner would find in each store, if every deletion has arrived by then. */
inline checkStores() {
  for (j : HERE .. THERE) {
    if
    :: manifest[j] != 0 && isBound(clusterOf(manifest[j]), j) ->
       findHead(j, manifest[j], floor[clusterOf(manifest[j])]);
       require(ForgottenStaysErased, j != HERE || !has(erased, content))
    :: else -> findHead(j, 0, 0)
    fi;
    require(NothingLost, acknowledged[j] == 0 || (!has(acknowledged[j], ~content) && !has(doomed[j], chain)))
  };
  skip
}

/* Whether a proxy that has started with the binding b may write, once it has the lease or has read the floor. */
#define mayWrite(b, reread) (b != 0 && (record[c] == b || !rule(reread)) && \
  (confirmed(locationOf(b), b) || !rule(ConfirmBeforeWrite)))

init {
  byte proxies, c;
  bool erasing, forgot;

  c_code {
    now.config = atoi(getenv("CONFIG")); now.bound = atoi(getenv("BOUND"));
    now.disabled = atoi(getenv("DISABLED")); now.goal = atoi(getenv("GOAL"));
  };
  atomic {
    record[A] = binding(0, A, HERE, 0); manifest[HERE] = record[A]; epoch[A] = 3;
    when(!in(Moves) && !in(Clones), record[B] = binding(1, B, THERE, 0); epoch[B] = 1);
    when(!COPIES, manifest[THERE] = record[B]);
    lastOf[A] = record[A]; lastAt[HERE] = record[A]; lastOf[B] = manifest[THERE]; lastAt[THERE] = manifest[THERE];
    rank[SEED] = storeEpoch(0, 1);
    if
    :: in(Replaces)   /* the tenant is new */
    :: markers[HERE] = bit(SEED); files[HERE] = bit(SEED); acknowledged[HERE] = bit(SEED)
    fi;
    run operator()
  };
  do
  :: d_step { checkStores() }
  :: atomic {
       pickCluster();
       if
       :: proxies < PROXIES && mayWrite(lastOf[c], RereadRecord) ->   /* a grant */
          proxies++; epoch[c]++; holder[c] = proxies;
          rank[proxies] = storeEpoch(generationOf(lastOf[c]), epoch[c]);
          run proxy(proxies, c, locationOf(lastOf[c]), lastOf[c], floor[c])
       :: in(Erases) && !erasing && floor[c] != 0 && mayWrite(lastOf[c], RereadBeforeErasure) ->
          erasing = true;
          run eraser(locationOf(lastOf[c]), lastOf[c], floor[c])
       :: in(Erases) && !erasing && floor[c] != 0 && c == B && mayWrite(lastAt[THERE], RereadBeforeErasure) ->
          erasing = true;   /* the proxy has started before B adopted another store */
          run eraser(THERE, lastAt[THERE], floor[c])
       :: d_step {   /* a forget concerns the stores that name the cluster and its data */
            !in(Moves) && !forgot && record[c] == lastOf[c] ->
            forgot = true; floor[c] = epoch[c]; holder[c] = 0;
            for (j : HERE .. THERE) {
              when(clusterOf(manifest[j]) == c && sameData(manifest[j], record[c]), acknowledged[j] = 0)
            };
            when(in(Erases) && isBound(c, HERE), erased = files[HERE])
          }
       :: skip
       fi;
       c = 0
     }
  :: d_step {   /* the store is copied */
       COPIES && manifest[THERE] == 0 ->
       manifest[THERE] = manifest[HERE]; markers[THERE] = markers[HERE]; files[THERE] = files[HERE];
       acknowledged[THERE] = acknowledged[HERE]
     }
  :: d_step {   /* a backup of A, which is restored at any later time */
       CLONES && record[CLONE] == 0 ->
       record[CLONE] = record[A]; floor[CLONE] = floor[A]; epoch[CLONE] = 8;
       when(!rule(CompareAtStartup), lastOf[CLONE] = record[A])
     }
  od
}
