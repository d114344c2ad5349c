//go:build unix

package tenantdb

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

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
			r := newService(t).replica()
			o := r.start(acme).write("a", "b", "c")
			paths, _ := r.files(pages)
			require.NoError(t, damage(paths))
			o.stop()
			require.NoError(t, r.Close())
			require.Contains(t, r.log.String(), "has vanished")
			require.Equal(t, "abc", r.service.replica().start(acme).notes())
		})
	}
}

func TestCloseStoresNothingThatALaterOwnerHasReplaced(t *testing.T) {
	s := newService(t)
	former := s.replica()
	o := former.start(acme).write("a", "b")
	s.replica(withoutHistory).start(acme).write("c")
	s.await("one file is left", func() bool { paths, _ := s.files(pages); return len(paths) == 1 })
	require.NoError(t, o.Close(t.Context()))
	require.NoError(t, former.Close())
	require.NotContains(t, s.log.String(), "has vanished")
}

func TestCloseStoresAnUploadThatTheNextOwnerHasMissed(t *testing.T) {
	s := newService(t)
	former := s.replica()
	o := former.start(acme).write("a", "b")
	last := o.chain[1]
	require.NoError(t, os.Remove(s.dir+"/"+o.tenant.fileName(last)))
	require.Equal(t, "a", s.replica().start(acme).notes())
	require.NoError(t, former.Close())
	notes, _, err := s.exportAs(ExportRequest{Version: last.Version})
	require.NoError(t, err)
	require.Equal(t, "ab", notes)
	require.Equal(t, "a", s.replica().start(acme).notes(), "it is a stray")
}

func TestCloseKeepsADatabaseThatTheStoreMayLack(t *testing.T) {
	for name, fault := range map[string]func(*replica){
		"no listing": func(r *replica) { r.unmount() },
		"no upload": func(r *replica) {
			paths, _ := r.files(pages)
			require.NoError(r.t, os.Remove(paths[0]))
			require.NoError(r.t, os.Remove(filepath.Join(r.dir, objects.Manifest)))
		},
	} {
		t.Run(name, func(t *testing.T) {
			r := newService(t).replica()
			r.start(acme).write("a", "b").stop()
			r.start(acme)
			fault(r)
			r.closeError = "may lack 1 databases"
			require.ErrorContains(t, r.Close(), r.closeError)

			kept, _ := filepath.Glob(r.config.TempDir + "/*/db.sqlite")
			require.Len(t, kept, 1)
			require.Contains(t, r.log.String(), kept[0])
			r.service.dir = t.TempDir()
			r.service.cluster = newSerialService(t).cluster
			r.service.replica(func(c *Config) { c.TempDir = r.config.TempDir }) // which removes abandoned copies
			require.Equal(t, "ab", connect(t, kept[0]).notes())
		})
	}
}

// silentLister lists nothing until resume is closed.
type silentLister struct {
	objects.Store
	resume chan struct{}
}

func (s silentLister) List(ctx context.Context, dir string, visit func(objects.Object)) error {
	await(ctx, s.resume)
	return s.Store.List(ctx, dir, visit)
}

// withSilentLister returns a replica whose listings hang from the call of silence until that of resume.
func (s *service) withSilentLister() (r *replica, silence, resume func()) {
	lister := &silentLister{resume: make(chan struct{})}
	resume = func() { close(lister.resume) }
	resume()
	r = s.replica(func(c *Config) {
		lister.Store = c.Store.objects.Store
		c.Store.objects.Store = lister
	})
	return r, func() { lister.resume = make(chan struct{}) }, resume
}

// If each waited for its audit, the tenants would take longer than the test allows.
func TestCloseOfManyTenantsDoesNotWaitForTheirAudits(t *testing.T) {
	r, silence, resume := newService(t).withSilentLister()
	var owners []owner
	for i := range 2 * waitTimeout / maxAuditWait {
		owners = append(owners, r.start(fmt.Sprint("notes/", int(i))).write("a"))
	}
	silence()
	ctx, cancel := context.WithTimeout(t.Context(), waitTimeout)
	defer cancel()
	for _, o := range owners {
		o.stop()
	}
	require.NoError(t, ctx.Err())
	require.Len(t, r.localFiles(), len(owners), "the files stay until the store has confirmed them")
	resume()
	r.await("the files are deleted", func() bool { return len(r.localFiles()) == 0 })
}

func TestCloseGivesUpOnAStoreThatListsNothing(t *testing.T) {
	r, silence, _ := newService(t).withSilentLister()
	r.start(acme).write("a")
	silence()
	r.closeError = "may lack 1 databases"
	require.ErrorContains(t, r.Close(), r.closeError)
}

// The audit cannot rely on the watch: that has forgotten the floor, as after a retirement.
func TestAuditBringsNoErasedTenantBack(t *testing.T) {
	r, silence, resume := newService(t).withSilentLister()
	o := r.start(acme).grow(largeBytes)
	silence()
	o.stop()
	require.NoError(t, r.acquire(acme).Forget(t.Context()))
	r.service.replica()
	r.await("it is erased", func() bool { paths, _ := r.files(""); return len(paths) == 0 && r.floor(acme).Lease > 0 })
	r.noteFloor(acme, 0)
	resume()
	r.await("the files are deleted", func() bool { return len(r.localFiles()) == 0 })
	require.NotContains(t, r.log.String(), "has vanished")
}

func TestCloseAuditsWithoutRoomForADirectory(t *testing.T) {
	r := newService(t).replica()
	o := r.start(acme).write("a", "b")
	paths, _ := r.files(pages)
	require.NoError(t, os.Remove(paths[0]))
	require.NoError(t, os.WriteFile(filepath.Join(string(o.copy.Dir), "../..", cacheGroup), nil, 0o600))
	o.stop()
	require.Equal(t, "ab", r.service.replica().start(acme).notes())
}
