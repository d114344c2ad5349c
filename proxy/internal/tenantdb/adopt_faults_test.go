//go:build unix

package tenantdb

import (
	"context"
	"errors"
	"fmt"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// slowAdministrator is a cluster in which an evicted lease runs on for its time in remaining, and that can retire keys.
type slowAdministrator struct {
	faultyCluster
	remaining map[string]time.Duration
	retired   *sync.Map
}

func (s *service) slowAdministrator(f *faults, remaining map[string]time.Duration) slowAdministrator {
	return slowAdministrator{faultyCluster{s.cluster, f}, remaining, new(sync.Map)}
}

func (a slowAdministrator) Evict(ctx context.Context, req lease.EvictRequest) (lease.Result, error) {
	if err := a.check("evict " + path.Base(req.Key)); err != nil {
		return lease.Result{}, err
	}
	current, err := a.Cluster.Get(ctx, lease.GetRequest{Key: req.Key})
	time.AfterFunc(a.remaining[req.Key]+time.Millisecond, func() { // never at the instant of a poll
		_, _ = a.Release(context.Background(), lease.ReleaseRequest{Key: req.Key, Owner: current.Record.Owner, Epoch: req.Epoch})
	})
	return current, err
}

// Retire can fail as a whole, and for any key.
func (a slowAdministrator) Retire(_ context.Context, req lease.RetireRequest) ([]lease.Outcome, error) {
	if len(req.Keys) > lease.MaxBatchRetire || req.Mode != lease.RetireWithFloor {
		return nil, errors.ErrUnsupported
	}
	if err := a.check("retire"); err != nil {
		return nil, err
	}
	outcomes := make([]lease.Outcome, len(req.Keys))
	for i, key := range req.Keys {
		outcomes[i].Err = a.check("retire " + path.Base(key))
		if outcomes[i].Err == nil {
			a.retired.Store(key, true)
		}
	}
	return outcomes, nil
}

func (a slowAdministrator) retiredKeys() (keys []string) {
	for key := range a.retired.Range {
		keys = append(keys, key.(string))
	}
	return keys
}

// adoptDespite fails an adoption, and repeats it. It returns the plan that was confirmed last.
func adoptDespite(t *testing.T, f *faults, open func() *Store, cluster Administrator) (plan Adoption) {
	confirm := func(a Adoption) error { plan = a; return nil }
	f.start(nil)
	_, err := f.wrap(open()).Adopt(t.Context(), cluster, confirm)
	f.heal()
	if f.isHealthy() {
		require.NoError(t, err)
		return plan
	}
	require.ErrorContains(t, err, errInjected.Error())
	require.False(t, f.followed("put "+objects.Manifest), "nothing may be bound on the strength of a failed request")
	_, err = open().Adopt(t.Context(), cluster, confirm)
	require.NoError(t, err)
	return plan
}

// The leases end at different times, after the adoption's own wait, and in another order than that of their keys.
func TestAdoptionOfACopyFailsAndCanBeRepeatedAfterAnyFailure(t *testing.T) {
	failEach(t, false, func(t *testing.T, f *faults) {
		s := newSerialService(t)
		remaining := map[string]time.Duration{
			acme: adoptionWait + time.Second, neighborKey: adoptionWait + 3*time.Second, "notes/z": time.Second,
		}
		former := s.replica()
		owners := map[string]owner{}
		for key := range remaining {
			owners[key] = former.start(key).write(key)
		}
		former.start("notes/idle").write("idle").stop()
		s.forget("notes/erased")
		original, copied := s.dir, s.copyStore()
		owners[neighborKey].write("!")

		cluster := s.slowAdministrator(f, remaining)
		plan := adoptDespite(t, f, func() *Store { return s.store(Location{copied, "notes"}) }, cluster)
		require.Equal(t, 4, plan.Tenants)
		require.Equal(t, []string{neighborKey}, plan.Behind)
		require.Empty(t, cluster.retiredKeys(), "the floors still concern the store")
		for key, o := range owners {
			require.Error(t, o.lease.Renew(t.Context()), key)
		}
		_, err := s.exportFrom(original, ExportRequest{})
		require.ErrorContains(t, err, "has moved")

		s.dir = copied
		next := s.replica()
		for key := range owners {
			require.Equal(t, key, next.start(key).notes())
		}
		time.Sleep(time.Minute) // for the timers of the evictions
	})
}

// A proxy that its supervisor restarts completes a first binding, after which the adoption has nothing to repeat.
func TestNoProxyCompletesAnAdoptionThatStillTrustsTheNotes(t *testing.T) {
	failEach(t, false, func(t *testing.T, f *faults) {
		former := newSerialService(t)
		former.replica().start(acme).write("a").stop()
		s := newSerialService(t)
		s.dir = former.copyStore()
		require.NoError(t, os.Remove(filepath.Join(s.dir, objects.Manifest)))
		open := func() *Store { return s.store(Location{s.dir, "notes"}) }
		confirm := func(Adoption) error { return nil }
		f.start(nil)
		_, _ = f.wrap(open()).Adopt(t.Context(), s.slowAdministrator(f, nil), confirm)
		f.heal()
		_ = s.bind(open())
		_, err := open().Adopt(t.Context(), s.slowAdministrator(f, nil), confirm)
		require.NoError(t, err)
		require.NoError(t, s.bind(open()))
		markers, _ := os.ReadDir(filepath.Join(s.dir, incompleteDir))
		require.NotEmpty(t, markers, "the notes are trusted")
	})
}

// A service that moves by export and import begins with an empty store. A damaged manifest is repaired by deleting it.
func TestAdoptionWithoutAManifestFailsAndCanBeRepeatedAfterAnyFailure(t *testing.T) {
	for _, kind := range []string{"directory", "bucket"} {
		for tenants := range 2 {
			t.Run(fmt.Sprint(kind, tenants), func(t *testing.T) {
				failEach(t, false, func(t *testing.T, f *faults) {
					s := newSerialService(t)
					s.replica().start(acme).write("a").stop()
					s.dir = []string{t.TempDir(), s.copyStore()}[tenants]
					require.NoError(t, os.RemoveAll(filepath.Join(s.dir, objects.Manifest)))
					open := func() *Store { return s.store(Location{s.dir, "notes"}) }
					if kind == "bucket" {
						open = func() *Store { return s.at(reaching(s.dir, "new"), "new") }
					}
					require.Equal(t, tenants, adoptDespite(t, f, open, s.slowAdministrator(f, nil)).Tenants)
					require.NoError(t, s.bind(open()))
					markers, _ := os.ReadDir(filepath.Join(s.dir, incompleteDir))
					require.NotEmpty(t, markers, "the notes are trusted")
				})
			})
		}
	}
}

// The new cluster's floors concern other data. One that survived the adoption would erase its tenant.
func TestAdoptionByAnotherClusterFailsAndCanBeRepeatedAfterAnyFailure(t *testing.T) {
	failEach(t, false, func(t *testing.T, f *faults) {
		s := newSerialService(t)
		forgotten := []string{acme, neighborKey, "notes/z"}
		former := s.replica()
		for _, key := range append(forgotten, "notes/kept") {
			former.start(key).write(key).stop()
		}
		require.NoError(t, former.Close())
		stored := s.tenantObjects()
		s.cluster = leasetest.NewMemory(s.clock)
		for _, key := range forgotten {
			s.forget(key)
		}
		var leases []*holder.Lease
		for _, key := range []string{"notes/b", "notes/kept"} {
			leases = append(leases, s.acquire(key))
		}

		cluster := s.slowAdministrator(f, nil)
		plan := adoptDespite(t, f, func() *Store { return s.store(Location{s.dir, "notes"}) }, cluster)
		require.ElementsMatch(t, forgotten, cluster.retiredKeys())
		require.Equal(t, forgotten, plan.Forgotten)
		for _, held := range leases {
			require.Error(t, held.Renew(t.Context()), held.Key())
		}
		store := s.store(Location{s.dir, "notes"})
		require.NoError(t, s.bind(store))
		require.Greater(t, store.bound.Generation, uint64(1))
		isRemark := func(name string) bool { return strings.HasPrefix(name, incompleteDir) }
		require.Equal(t, stored, slices.DeleteFunc(s.tenantObjects(), isRemark))
	})
}

// The adoption may go on if only one of two ways to probe the former server fails. Any other failure must stop it.
func TestAdoptionOnAnotherServerFailsAndCanBeRepeatedAfterAnyFailure(t *testing.T) {
	failEach(t, false, func(t *testing.T, f *faults) {
		s := newSerialService(t)
		n := reaching(s.dir, "old")
		s.replicaAt(n, "old").start(acme).write("a").stop()
		n.set("new", s.copyStore())

		cluster := s.slowAdministrator(f, nil)
		confirm := func(Adoption) error { return nil }
		f.start(nil)
		adoption, err := f.wrap(s.at(n, "new")).Adopt(t.Context(), cluster, confirm)
		f.heal()
		if err != nil {
			adoption, err = s.at(n, "new").Adopt(t.Context(), cluster, confirm)
			require.NoError(t, err)
		} else {
			require.True(t, f.isHealthy() || f.fails("get description", "delete "+tenantsDir, "acquire probe", "watch answer") ||
				f.target == request{"put " + tenantsDir, 2})
			require.False(t, adoption.AlreadyBound)
		}
		require.ErrorIs(t, s.join(s.at(n, "old")), ErrWrongStore)
		require.Equal(t, "a", s.replicaAt(n, "new").start(acme).notes())
	})
}

// The former store has a write that the copy lacks. An adoption that cannot see that must not say that nothing is behind.
func TestAdoptionSaysWhatItCouldNotDoInTheFormerStore(t *testing.T) {
	// adopt breaks the former store before the plan, or after it.
	adopt := func(t *testing.T, isEarly bool, fault func(dir string)) (Adoption, error) {
		s := newSerialService(t)
		o := s.replica().start(acme).write("a")
		copied := s.store(Location{s.copyStore(), "notes"})
		o.write("b").stop()
		if isEarly {
			fault(s.dir)
		}
		return copied.Adopt(t.Context(), administrator{s.cluster, func() {}}, func(Adoption) error {
			if !isEarly {
				fault(s.dir)
			}
			return nil
		})
	}
	for _, name := range []string{tenantsDir, objects.Manifest, movedName} {
		for when, isEarly := range map[string]bool{"plan": true, "comparison": false} {
			t.Run(name+"/"+when, func(t *testing.T) {
				onFakeClock(t, func(t *testing.T) {
					adoption, err := adopt(t, isEarly, func(dir string) {
						broken := filepath.Join(dir, name)
						require.NoError(t, os.RemoveAll(broken))
						if name == tenantsDir {
							require.NoError(t, os.Symlink(name, broken)) // a loop
						} else {
							require.NoError(t, os.MkdirAll(broken+"/obstacle", 0o700))
						}
					})
					if name != movedName && !isEarly {
						require.ErrorContains(t, err, "to compare it again")
						return
					}
					require.NoError(t, err)
					require.Equal(t, name == movedName, adoption.FormerStoreRead)
					require.Equal(t, name == tenantsDir, adoption.NotMarked == "", adoption.NotMarked)
				})
			})
		}
	}
}

// The owners of the former cluster trust their manifest until the wait is over.
func TestAdoptionThatIsInterruptedInItsWaitBindsNothing(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		s.replica().start(acme).write("a")
		s.cluster = leasetest.NewMemory(s.clock)
		ctx, cancel := context.WithTimeout(t.Context(), adoptionWait/2)
		defer cancel()
		_, err := s.store(Location{s.dir, "notes"}).Adopt(ctx, administrator{s.cluster, func() {}}, func(Adoption) error { return nil })
		require.ErrorIs(t, err, context.DeadlineExceeded)
		require.ErrorContains(t, s.bind(s.store(Location{s.dir, "notes"})), "has not finished")
	})
}

func TestAdoptionDropsEveryFloorOfManyPagesAndBatches(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		var forgotten []string
		for i := range lease.MaxBatchRetire * 3 / 2 {
			key := fmt.Sprint("notes/", i, strings.Repeat("k", i*i%97))
			held, err := s.cluster.Acquire(t.Context(), lease.AcquireRequest{Key: key, Owner: "a", TTL: time.Hour})
			require.NoError(t, err)
			if i%4 != 0 {
				_, err = s.cluster.Forget(t.Context(), lease.ForgetRequest{Key: key, Owner: "a", Epoch: held.Record.Epoch})
				require.NoError(t, err)
				forgotten = append(forgotten, key)
			}
		}
		cluster := s.slowAdministrator(new(faults), nil)
		require.NoError(t, s.store(Location{s.dir, "notes"}).dropFloors(t.Context(), cluster))
		require.Equal(t, slices.Sorted(slices.Values(forgotten)), slices.Sorted(slices.Values(cluster.retiredKeys())))
	})
}
