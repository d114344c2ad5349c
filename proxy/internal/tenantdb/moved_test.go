//go:build unix

package tenantdb

import (
	"os"
	"regexp"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease/leasetest"
)

func (s *service) copyStore() (dir string) {
	dir = s.tempDir()
	require.NoError(s.t, os.CopyFS(dir, os.DirFS(s.dir)))
	return dir
}

// moveTo adopts dir, and makes it the service's store.
func (s *service) moveTo(dir string) Adoption {
	adoption, err := s.store(Location{dir, "notes"}).Adopt(s.t.Context(), administrator{s.cluster, func() {}},
		func(Adoption) error { return nil })
	require.NoError(s.t, err)
	s.dir = dir
	return adoption
}

func (s *service) exportFrom(dir string, req ExportRequest) (string, error) {
	notes, _, err := (&service{t: s.t, dir: dir}).exportAs(req)
	return notes, err
}

func (s *service) requireExport(want, dir string, req ExportRequest) {
	s.t.Helper()
	notes, err := s.exportFrom(dir, req)
	require.NoError(s.t, err)
	require.Equal(s.t, want, notes)
}

func TestExportFromAReplacedStoreNeedsAnEarlierVersion(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSerialService(t)
		s.replica().start(acme).write("a", "b").stop()
		old, backup, before := s.dir, s.copyStore(), time.Now()
		require.Empty(t, s.moveTo(s.copyStore()).NotMarked)
		s.replica().start(acme).write("c").stop()
		time.Sleep(time.Second)

		_, err := s.exportFrom(old, ExportRequest{At: time.Now()})
		require.ErrorContains(t, err, "has moved")
		_, err = s.exportFrom(old, ExportRequest{})
		require.ErrorContains(t, err, "to "+s.dir)
		version, _ := ParseVersion(regexp.MustCompile(`--at (\S+)`).FindStringSubmatch(err.Error())[1])
		s.requireExport("ab", old, ExportRequest{Version: version})
		s.requireExport("ab", old, ExportRequest{At: before})
		s.requireExport("ab", backup, ExportRequest{})
		s.requireExport("abc", s.dir, ExportRequest{})

		// Moving back copies no mark, and deletes none.
		second := s.dir
		require.NoError(t, os.RemoveAll(old+"/"+tenantsDir))
		require.NoError(t, os.CopyFS(old+"/"+tenantsDir, os.DirFS(second+"/"+tenantsDir)))
		s.moveTo(old)
		s.requireExport("abc", old, ExportRequest{})
		_, err = s.exportFrom(second, ExportRequest{})
		require.ErrorContains(t, err, "has moved")
	})
}

func TestAdoptionSaysWhyItHasNotMarkedTheFormerStore(t *testing.T) {
	for reason, change := range map[string]func(*service) (undo func()){
		"missing or not mounted": (*service).unmount,
		"may still use it": func(s *service) func() { // a rehearsal
			s.cluster = leasetest.NewMemory(s.clock)
			return func() {}
		},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := newSerialService(t)
			s.replica().start(acme).write("a").stop()
			original, copied := s.dir, s.copyStore()
			undo := change(s)
			require.Contains(t, s.moveTo(copied).NotMarked, reason)
			s.dir = original
			undo()
			s.requireExport("a", original, ExportRequest{})
		})
	}
}

// After the new binding, a retry would do nothing.
func TestAdoptionMarksTheFormerStoreBeforeItBindsTheNewOne(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSerialService(t)
		s.replica().start(acme).write("a").stop()
		store := s.store(Location{s.copyStore(), "notes"})
		store.objects.Store = &crashingStore{Store: store.objects.Store, successes: 2}
		require.ErrorIs(t, s.adopt(store), errCrashed)
		_, err := s.export(time.Time{})
		require.ErrorContains(t, err, "has moved")
	})
}
