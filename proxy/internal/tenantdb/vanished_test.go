//go:build unix

package tenantdb

import (
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

func TestCloseStoresVanishedFilesAgain(t *testing.T) {
	for name, damage := range map[string]func(paths []string) error{
		"snapshot":  func(paths []string) error { return os.Remove(paths[0]) },
		"head":      func(paths []string) error { return os.Remove(paths[2]) },
		"truncated": func(paths []string) error { return os.Truncate(paths[1], 100) },
		"all":       func(paths []string) error { return os.RemoveAll(filepath.Dir(paths[0])) },
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				r := newSerialService(t).replica()
				o := r.start(acme).write("a", "b", "c")
				paths, _ := r.files(pages)
				require.NoError(t, damage(paths))
				o.stop()
				require.NoError(t, r.Close())
				require.Contains(t, r.log.String(), "has vanished")
				require.Equal(t, "abc", r.service.replica().start(acme).notes())
			})
		})
	}
}

// keptNotes returns the notes of each database that the replica has kept.
func (r *replica) keptNotes() (notes []string) {
	kept, _ := filepath.Glob(r.config.TempDir + "/leasenode-kept-*/db.sqlite")
	for _, path := range kept {
		require.Contains(r.t, r.log.String(), path)
		notes = append(notes, connect(r.t, path).notes())
	}
	return notes
}

// In each case, the store lacks the files of an owner that does not know yet that it has lost its lease.
func TestFormerOwnerRepairsAndKeepsNothing(t *testing.T) {
	for name, event := range map[string]func(*service, owner){
		"replaced": func(s *service, _ owner) {
			s.replica(withoutHistory).start(acme).write("c")
			s.await("one file is left", func() bool { paths, _ := s.files(pages); return len(paths) == 1 })
		},
		"absent": func(s *service, o owner) {
			s.replica().start(acme).write("c").stop()
			require.NoError(s.t, os.RemoveAll(s.dir+"/"+o.tenant.dir))
		},
		"erased": func(s *service, _ owner) {
			require.NoError(s.t, s.acquire(acme).Forget(s.t.Context()))
			s.awaitNoObjects()
		},
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				s := newSerialService(t)
				former := s.replica()
				o := former.start(acme).write("a", "b")
				event(s, o)
				require.NoError(t, o.audit(t.Context()))
				require.NoError(t, former.Close())
				require.NotContains(t, s.log.String(), "has vanished")
				require.Empty(t, former.keptNotes())
			})
		})
	}
}

// The marker would be the only object, and so vouch for the former owner's cached copy.
func TestFormerOwnerMarksNoFinalVersion(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		s.expectsLoss = true
		former := s.replica()
		o := former.start(acme).grow(largeBytes).write("a")
		s.replica().start(acme).write("b").stop()
		require.NoError(t, os.RemoveAll(s.dir+"/"+o.tenant.dir))
		require.Error(t, o.lease.Renew(t.Context()))
		require.NoError(t, o.Close(t.Context()))
		require.ErrorIs(t, former.startError(acme), ErrCorrupt)
	})
}

func TestStandbyRepairsATruncatedObjectAtItsTakeover(t *testing.T) {
	for _, size := range []int64{0, 50, 150} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				s := newSerialService(t)
				o := s.replica().start(acme).write("a", "b", "c")
				o.stop()
				standby := s.startStandby()
				require.Greater(t, o.chainFiles()[1].Size, size)
				require.NoError(t, os.Truncate(s.dir+"/"+o.tenant.fileName(o.chainFiles()[1]), size))
				require.ErrorIs(t, standby.refreshCopy(), ErrCorrupt)
				require.Equal(t, "abc", standby.start(acme).notes())
				require.Equal(t, "abc", s.replica().start(acme).notes())
			})
		})
	}
}

func TestOwnerRepairsNothingThatItHasForgotten(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		o := r.start(acme).write("a")
		require.NoError(t, o.lease.Forget(t.Context()))
		r.awaitNoObjects()
		require.NoError(t, r.Close())
		require.NotContains(t, r.log.String(), "has vanished")
		require.Empty(t, r.keptNotes())
	})
}

// Somebody else has forgotten the owner's epoch, and only the watch has told the owner.
func TestOwnerRepairsNothingBelowTheWatchedFloor(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		cluster := leasetest.NewFaulty(r.service.cluster)
		h, err := holder.New(cluster, holder.Config{TTL: time.Hour})
		require.NoError(t, err)
		defer h.Close()
		held, err := h.Acquire(t.Context(), acme)
		require.NoError(t, err)
		d, err := r.Open(t.Context(), held)
		require.NoError(t, err)
		owner{d, connect(t, d.Path())}.write("a")

		cluster.FailAll(leasetest.Renew, leasetest.Fault{Err: lease.ErrUnavailable})
		_, err = cluster.Forget(t.Context(), lease.ForgetRequest{Key: acme, Owner: held.Owner(), Epoch: held.Epoch()})
		require.NoError(t, err)
		r.awaitNoObjects()
		require.NoError(t, r.Close())
		require.NotContains(t, r.log.String(), "has vanished")
	})
}

func TestStartRetriesARepairFromTheCache(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r, store := newSerialService(t).withImpairedStore()
		o := r.start(acme).grow(largeBytes).write("a")
		o.stop()
		require.NoError(t, os.Remove(r.dir+"/"+o.tenant.fileName(o.chainFiles()[0])))
		store.readOnly.Store(true)
		require.ErrorIs(t, r.startError(acme), fs.ErrPermission)
		store.readOnly.Store(false)
		require.Equal(t, "a", r.start(acme).notes())
		require.Empty(t, r.keptNotes())
	})
}

func TestCloseKeepsADatabaseOnlyIfALossCannotBeRepaired(t *testing.T) {
	expire := func(r *replica) { // as a lifecycle rule does
		paths, _ := r.files(pages)
		require.NoError(r.t, os.Remove(paths[0]))
		require.NoError(r.t, os.Remove(filepath.Join(r.dir, objects.Manifest)))
	}
	empty := func(r *replica) {
		for _, name := range []string{objects.Manifest, "index", "tenants"} {
			require.NoError(r.t, os.RemoveAll(filepath.Join(r.dir, name)))
		}
	}
	for name, test := range map[string]struct {
		fault func(*replica)
		want  []string
	}{
		"no listing":     {fault: func(r *replica) { r.unmount() }},
		"emptied":        {empty, []string{"ab"}},
		"no upload":      {expire, []string{"ab"}},
		"stepping aside": {func(r *replica) { expire(r); r.Abandon() }, []string{"ab"}},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { // a real listing can take longer than abandonedAuditTimeout
				r := newSerialService(t).replica()
				r.start(acme).write("a", "b").stop()
				r.start(acme)
				test.fault(r)
				r.expectsLoss = test.want != nil
				require.Equal(t, r.expectsLoss, r.Close() != nil)

				r.service.dir = t.TempDir()
				r.service.cluster = newSerialService(t).cluster
				r.service.replica(func(c *Config) { c.TempDir = r.config.TempDir }) // which removes abandoned copies
				require.Equal(t, test.want, r.keptNotes())
			})
		})
	}
}

// The former owner has only read, so no marker of its own names the last version.
func TestRepairThatOutlastsItsLeaseHidesNoWrite(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		s.expectsLoss = true
		former := s.replica()
		former.start(acme).write("a", "b", "c").stop()
		o := former.start(acme)
		require.NoError(t, os.RemoveAll(s.dir+"/"+o.tenant.dir))
		release := former.objects.hold(t)
		before := former.objects.up.Load()
		closed := make(chan error)
		go func() { closed <- o.Close(t.Context()) }()
		s.await("the repair has begun", func() bool { return former.objects.up.Load() > before })

		held := s.acquire(acme)
		release()
		require.NoError(t, <-closed)
		_, err := s.replica().Open(t.Context(), held)
		require.ErrorIs(t, err, ErrCorrupt)
		require.Equal(t, []string{"abc"}, former.keptNotes())
	})
}

// silentCluster lets each Get time out while silent is set.
type silentCluster struct {
	Cluster
	t      *testing.T
	silent atomic.Bool
}

func (c *silentCluster) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	if !c.silent.Load() {
		return c.Cluster.Get(ctx, req)
	}
	if ctx.Done() == nil {
		c.t.Errorf("the request for %s would wait forever", req.Key)
	}
	return lease.Result{}, context.DeadlineExceeded
}

func TestRepairGivesUpOnASilentCluster(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		cluster := &silentCluster{t: t}
		r := newSerialService(t).replica(func(c *Config) {
			cluster.Cluster = c.Store.bound.cluster
			c.Store.bound.cluster = cluster
		})
		o := r.start(acme).write("a", "b")
		require.NoError(t, os.Remove(r.dir+"/"+o.tenant.fileName(o.chainFiles()[0])))
		cluster.silent.Store(true)
		r.expectsLoss = true
		require.ErrorContains(t, r.Close(), "is kept in")
		require.Equal(t, []string{"ab"}, r.keptNotes())
	})
}

func TestCloseRetriesItsListing(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r, store := newSerialService(t).withImpairedStore()
		o := r.start(acme).write("a", "b")
		require.NoError(t, os.Remove(r.dir+"/"+o.tenant.fileName(o.chainFiles()[0])))
		store.throttled.Store(true)
		o.stop()
		require.Equal(t, "ab", r.service.replica().start(acme).notes())
	})
}

// impairedStore lists nothing while silent is set, and stores nothing while readOnly is.
type impairedStore struct {
	objects.Store
	silent, readOnly atomic.Bool
	throttled        atomic.Bool    // the next attempt to list fails
	listings         sync.WaitGroup // a silent listing waits for these, even past its context
}

func (s *service) withImpairedStore() (*replica, *impairedStore) {
	store := new(impairedStore)
	return s.replica(func(c *Config) {
		store.Store = c.Store.objects.Store
		c.Store.objects.Store = store
	}), store
}

func (s *impairedStore) List(ctx context.Context, dir string, visit func(objects.Object)) error {
	if !s.silent.Load() {
		_, err := objects.Retry(ctx, 0, func(ctx context.Context, _ func()) (any, error) {
			if s.throttled.Swap(false) {
				return nil, errors.New("503 SlowDown")
			}
			return nil, s.Store.List(ctx, dir, visit)
		})
		return err
	}
	s.listings.Done()
	s.listings.Wait()
	<-ctx.Done()
	return ctx.Err()
}

func (s *impairedStore) Put(ctx context.Context, name string, content *io.SectionReader) error {
	if s.readOnly.Load() {
		return fs.ErrPermission
	}
	return s.Store.Put(ctx, name, content)
}

// If they waited in groups, a drain of thousands would take minutes, and this test would hang.
func TestClosingTenantsGiveUpOnASilentStoreTogether(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r, store := newSerialService(t).withImpairedStore()
		for i := range maxTransitions + 1 {
			r.start(fmt.Sprint("notes/", i)).write("a")
			store.listings.Add(1)
		}
		store.silent.Store(true)
		require.NoError(t, r.Close())
		require.Empty(t, r.keptNotes())
	})
}

// A call to a file system cannot be canceled. If the stop waited for it, this test would hang.
func TestCloseGivesUpOnAHungMount(t *testing.T) {
	for name, stepsAside := range map[string]bool{"moves": false, "steps aside": true} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { // a real close can take longer than abandonedCallTime
				r, store := newSerialService(t).withImpairedStore()
				o := r.start(acme).write("a")
				store.listings.Add(2) // the second never comes
				defer store.listings.Done()
				store.silent.Store(true)
				if stepsAside {
					r.Abandon()
				}
				require.NoError(t, o.Close(t.Context()))
				require.Empty(t, r.keptNotes())
			})
		})
	}
}

// hungDisk counts the calls of Space, which block while it is set.
type hungDisk struct {
	realDisk
	hangs  atomic.Bool
	calls  atomic.Int64
	resume chan struct{}
}

func (d *hungDisk) Space(dir string) (free, total int64) {
	if d.hangs.Load() {
		d.calls.Add(1)
		<-d.resume
	}
	return d.realDisk.Space(dir)
}

// Each call that waits for the local disk takes a thread.
func TestClosingTenantsTakeTurnsOnTheLocalDisk(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		disk := &hungDisk{resume: make(chan struct{})}
		r := newSerialService(t).replica(func(c *Config) { c.Disk = disk })
		var owners []owner
		for i := range maxDisposals + 1 {
			owners = append(owners, r.start(fmt.Sprint("notes/", i)).grow(2*minCachedBytes)) // so that it is cached
		}
		synctest.Wait()
		disk.hangs.Store(true)
		var closing sync.WaitGroup
		for _, o := range owners {
			closing.Go(func() { _ = o.Close(t.Context()) })
		}
		synctest.Wait()
		assert.EqualValues(t, maxDisposals, disk.calls.Load())
		close(disk.resume)
		closing.Wait()
	})
}

func TestCloseAuditsWithoutRoomForADirectory(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		o := r.start(acme).write("a", "b")
		paths, _ := r.files(pages)
		require.NoError(t, os.Remove(paths[0]))
		require.NoError(t, os.WriteFile(filepath.Join(string(o.copy.Dir), "../..", cacheGroup), nil, 0o600))
		o.stop()
		require.Equal(t, "ab", r.service.replica().start(acme).notes())
	})
}

func TestCloseFailsIfItCanNeitherRepairNorKeepADatabase(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r, store := newSerialService(t).withImpairedStore()
		r.expectsLoss = true
		o := r.start(acme).write("a", "b")
		require.NoError(t, os.Remove(r.dir+"/"+o.tenant.fileName(o.chainFiles()[0])))
		require.NoError(t, os.WriteFile(filepath.Join(string(o.copy.Dir), "../..", cacheGroup), nil, 0o600))
		store.readOnly.Store(true)
		require.ErrorContains(t, r.Close(), acme+" could not be kept")
	})
}
