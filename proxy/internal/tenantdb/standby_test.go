//go:build unix

package tenantdb

import (
	"cmp"
	"context"
	"os"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/proxy/internal/objects"
)

// startStandby returns a replica that has refreshed its copy of acme once. The proxy's simulation tests the loop.
func (s *service) startStandby(changes ...func(*Config)) *replica {
	r := s.replica(changes...)
	r.standby.Store(true)
	require.NoError(s.t, r.refreshCopy())
	return r
}

func (r *replica) refreshCopy() error {
	return r.refreshStandby(r.t.Context(), r.config.Store.tenant(acme))
}

func (r *replica) cachedCopy() cached {
	r.cache.mu.Lock()
	defer r.cache.mu.Unlock()
	entry, _ := r.cache.entries.Peek(acme)
	return entry
}

// A takeover that decoded the snapshot again would find it corrupt, and download it.
func TestStandbyDecodesOnlyWhatIsNew(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		leader := s.replica()
		o := leader.start(acme).grow(largeBytes).write("a")
		r := s.startStandby()
		entry := r.cachedCopy()
		for _, f := range entry.chain {
			if f.Size > largeBytes {
				require.NoError(t, os.WriteFile(entry.dir.FilePath(f), make([]byte, f.Size), 0o600))
			}
		}
		r.objects.down.Store(0)

		o.write(strings.Split(strings.Repeat("b", 40), "")...) // which are merged
		require.NoError(t, r.refreshCopy())
		o.write("c").stop()
		leader.start(acme).write("d").stop()
		require.NoError(t, r.refreshCopy())
		leader.start(acme).write("e") // its upload absorbs the standby's version
		require.Equal(t, "a"+strings.Repeat("b", 40)+"cde", r.start(acme).notes())
		require.Less(t, r.objects.down.Load(), int64(largeBytes/10))
	})
}

func TestStandbyKeepsItsCopyThroughAFailure(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		o := s.replica().start(acme).grow(largeBytes).write("a")
		store := new(interruptedStore)
		r := s.startStandby(store.install)
		o.write("b")
		var mount func()
		store.beforeGet = func() {
			store.beforeGet = nil
			mount = s.unmount()
		}
		require.ErrorIs(t, r.refreshCopy(), objects.ErrMissingStore)
		mount()
		require.FileExists(t, r.cachedCopy().dir.Path())
		require.Equal(t, "ab", r.start(acme).notes())
		require.InEpsilon(t, largeBytes, r.objects.down.Load(), 0.05)
	})
}

func TestStandbyWithADamagedCopyRestoresTheHead(t *testing.T) {
	for name, damage := range map[string]func(cached) error{
		"deleted":   func(c cached) error { return os.Remove(c.dir.Path()) },
		"truncated": func(c cached) error { return os.Truncate(c.dir.Path(), 4096) },
		"cleaned":   func(c cached) error { return os.RemoveAll(string(c.dir)) },
		"written": func(c cached) error {
			content, _ := os.ReadFile(c.dir.Path())
			return os.WriteFile(c.dir.Path(), []byte(strings.ReplaceAll(string(content), "original", "modified")), 0o600)
		},
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				s := newSerialService(t)
				s.replica().start(acme).grow(largeBytes).write("original")
				for _, refreshes := range []bool{false, true} {
					r := s.startStandby()
					require.NoError(t, damage(r.cachedCopy()))
					if refreshes {
						require.NoError(t, r.refreshCopy())
					}
					require.Equal(t, "original", r.start(acme).notes())
				}
			})
		})
	}
}

// The standby has seen an upload that the next owner has excluded, and whose page nothing later changes.
func TestStandbyForgetsAStray(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		o := s.replica().start(acme).write("a").grow(largeBytes).write("b") // no later upload absorbs "a"
		r := s.startStandby()
		stray := o.lastFile()
		path := s.dir + "/" + o.tenant.fileName(stray)
		require.NoError(t, os.Rename(path, s.dir+".late"))
		next := s.replica().start(acme)
		next.exec("CREATE TABLE other AS SELECT randomblob(100000)")
		next.flush()
		require.NoError(t, os.Rename(s.dir+".late", path))
		require.Equal(t, "a", r.start(acme).notes())
	})
}

// The leader's host is lost, so the standby has the only copy.
func TestStandbyReportsVanishedObjectsAndStoresThemAgain(t *testing.T) {
	for name, vanished := range map[string]int{
		"snapshot":    0,
		"last upload": 1,
	} {
		t.Run(name, func(t *testing.T) {
			onFakeClock(t, func(t *testing.T) {
				s := newSerialService(t)
				o := s.replica().start(acme).write("a", "b")
				r := s.startStandby()
				require.NoError(t, os.Remove(s.dir+"/"+o.tenant.fileName(o.chainFiles()[vanished])))
				require.ErrorIs(t, r.refreshCopy(), ErrCorrupt)
				mount := s.unmount()
				require.Error(t, r.refreshCopy())
				mount()
				require.NotContains(t, s.log.String(), "has vanished", "it does not hold the lease yet")
				require.Equal(t, "ab", r.start(acme).notes())
				require.Equal(t, "ab", s.replica().start(acme).notes())
			})
		})
	}
}

// The copy lacks "b", so it must not become the head. But it may be all that is left, which only a holder can tell.
func TestStandbyKeepsTheCopyOfAnAbsentTenantOnlyAtATakeover(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		s.expectsLoss = true
		o := s.replica().start(acme).write("a")
		successor, bystander := s.startStandby(), s.startStandby()
		o.write("b")
		require.NoError(t, os.RemoveAll(s.dir+"/"+o.tenant.dir))
		require.ErrorIs(t, bystander.refreshCopy(), ErrCorrupt)
		require.NoError(t, bystander.Close())
		require.Empty(t, bystander.keptNotes())

		for range 2 {
			require.ErrorIs(t, successor.startError(acme), ErrCorrupt)
		}
		require.NotContains(t, s.log.String(), "has vanished")
		require.Equal(t, []string{"a"}, successor.keptNotes())
	})
}

// The leader merges and deletes a small file while the standby is downloading a large one before it.
func TestStandbyDownloadsALargeFileOnceWhileOthersAreDeleted(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		o := s.replica().start(acme).grow(4 * largeBytes).write("a")
		store := new(gappyStore)
		r := s.startStandby(func(c *Config) {
			store.Store = c.Store.objects.Store
			c.Store.objects.Store = store
		})
		o.exec("CREATE TABLE migrated AS SELECT randomblob(?)", largeBytes)
		o.write("b", "c")
		store.deleted = o.tenant.fileName(o.lastFile())
		store.missed = make(chan struct{})
		r.objects.down.Store(0)

		require.NoError(t, r.refreshCopy())
		require.Equal(t, "abc", r.start(acme).notes())
		require.InEpsilon(t, largeBytes, r.objects.down.Load(), 0.1)
	})
}

// gappyStore lacks a file at the first attempt to read it. Until then, it delays the other files.
type gappyStore struct {
	objects.Store
	deleted string
	missed  chan struct{}
	once    sync.Once
}

func (s *gappyStore) Get(ctx context.Context, name string, part objects.Range) (data []byte, err error) {
	if !strings.Contains(name, pages) || s.deleted == "" {
		return s.Store.Get(ctx, name, part)
	}
	if name == s.deleted {
		s.once.Do(func() {
			err = objects.ErrNotFound
			close(s.missed)
		})
	}
	if err != nil || !wakeup.Await(ctx, s.missed) {
		return nil, cmp.Or(err, ctx.Err())
	}
	return s.Store.Get(ctx, name, part)
}

// An ordinary entry would be evicted, and a standby would then download the database again and again.
func TestStandbyYieldsOnlyToAFullDisk(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		s.replica().start(acme).grow(largeBytes)
		disk := new(limitedDisk)
		disk.free.Store(3 * largeBytes)
		r := s.startStandby(func(c *Config) { c.Disk = disk })
		disk.free.Store(largeBytes)
		require.NoError(t, r.CheckDisk(t.Context()))
		require.NoError(t, r.refreshCopy())
		require.InEpsilon(t, largeBytes, r.objects.down.Load(), 0.05)

		disk.free.Store(0)
		require.NoError(t, r.CheckDisk(t.Context()))
		require.Empty(t, r.localFiles())
		require.ErrorContains(t, r.refreshCopy(), "does not fit in TMPDIR")
	})
}
