//go:build unix

package tenantdb

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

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

func (r *replica) shutDown() error {
	r.leaveStandby(r.config.Store.tenant(acme))
	return r.Close()
}

func (r *replica) cachedCopy() cached {
	entry, _ := r.cache.entries.Peek(acme)
	return entry
}

// A takeover that decoded the snapshot again would find it corrupt, and download it.
func TestStandbyDecodesOnlyWhatIsNew(t *testing.T) {
	s := newService(t)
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
}

func TestStandbyKeepsItsCopyThroughAFailure(t *testing.T) {
	s := newService(t)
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
			s := newService(t)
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
	}
}

// The standby has seen an upload that the next owner has excluded, and whose page nothing later changes.
func TestStandbyForgetsAStray(t *testing.T) {
	s := newService(t)
	o := s.replica().start(acme).write("a").grow(largeBytes).write("b") // no later upload absorbs "a"
	r := s.startStandby()
	stray := o.chain[len(o.chain)-1]
	path := s.dir + "/" + o.tenant.fileName(stray)
	require.NoError(t, os.Rename(path, s.dir+".late"))
	next := s.replica().start(acme)
	next.exec("CREATE TABLE other AS SELECT randomblob(100000)")
	next.flush()
	require.NoError(t, os.Rename(s.dir+".late", path))
	require.Equal(t, "a", r.start(acme).notes())
}

// The leader's host is lost, so the standby has the only copy.
func TestStandbyReportsVanishedObjectsAndStoresThemAgain(t *testing.T) {
	for name, vanished := range map[string]int{
		"snapshot":    0,
		"last upload": 1,
	} {
		for event, cause := range map[string]func(*replica){
			"takeover": func(r *replica) { require.Equal(r.t, "ab", r.start(acme).notes()) },
			"shutdown": func(r *replica) { require.NoError(r.t, r.shutDown()) },
		} {
			t.Run(name+" before a "+event, func(t *testing.T) {
				s := newService(t)
				o := s.replica().start(acme).write("a", "b")
				r := s.startStandby()
				require.NoError(t, os.Remove(s.dir+"/"+o.tenant.fileName(o.chain[vanished])))
				require.ErrorIs(t, r.refreshCopy(), ErrCorrupt)
				mount := s.unmount()
				require.Error(t, r.refreshCopy())
				mount()
				cause(r)
				require.Equal(t, "ab", s.replica().start(acme).notes())
			})
		}
	}
}

// The copy lacks "b", so it must not become the head. But it may be all that is left.
func TestStandbyKeepsTheCopyOfAnAbsentTenant(t *testing.T) {
	for event, cause := range map[string]func(*replica, owner){
		"takeover": func(r *replica, _ owner) { require.ErrorIs(r.t, r.startError(acme), ErrCorrupt) },
		"shutdown": func(*replica, owner) {},
		"empty leader": func(r *replica, o owner) {
			require.NoError(r.t, os.Remove(r.dir+"/"+o.tenant.indexName()))
			r.service.replica().start(acme).write("x")
			require.ErrorIs(r.t, r.refreshCopy(), errPassedOver)
			require.NoError(r.t, r.refreshCopy())
		},
	} {
		t.Run(event, func(t *testing.T) {
			s := newService(t)
			o := s.replica().start(acme).write("a")
			r := s.startStandby()
			o.write("b")
			require.NoError(t, os.RemoveAll(s.dir+"/"+o.tenant.dir))
			require.ErrorIs(t, r.refreshCopy(), ErrCorrupt)
			cause(r, o)

			r.closeError = "may lack 1 databases"
			require.ErrorContains(t, r.shutDown(), r.closeError)
			require.NotContains(t, s.log.String(), "has vanished")
			kept, _ := filepath.Glob(r.config.TempDir + "/*/db.sqlite")
			require.Len(t, kept, 1)
			require.Equal(t, "a", connect(t, kept[0]).notes())
		})
	}
}

// An ordinary entry would be evicted, and a standby would then download the database again and again.
func TestStandbyYieldsOnlyToAFullDisk(t *testing.T) {
	s := newService(t)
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
}
