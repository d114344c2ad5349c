//go:build unix

package tenantdb

import (
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
)

func inDirectory(tempDir string) func(*Config) { return func(c *Config) { c.TempDir = tempDir } }

// keep makes the replica keep a copy of a key with one note, and returns its directory. The store loses the tenant.
func (r *replica) keep(key, note string) (dir string) {
	r.expectsLoss = true
	o := r.start(key).write(note).grow(2 * minCachedBytes)
	o.stop()
	require.NoError(r.t, os.RemoveAll(r.dir+"/"+o.tenant.dir))
	require.ErrorIs(r.t, r.startError(key), ErrCorrupt)
	dir = filepath.Dir(r.losses.all[len(r.losses.all)-1].path)
	require.DirExists(r.t, dir)
	return dir
}

func (s *service) forget(key string) { require.NoError(s.t, s.acquire(key).Forget(s.t.Context())) }

func (s *service) awaitErased(dir string) {
	s.await(dir+" is erased", func() bool { return strings.Contains(s.log.String(), "path="+dir+"\n") })
	require.NoDirExists(s.t, dir)
}

func TestErasureDeletesOnlyTheKeptCopiesOfItsEpochs(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		r := s.replica()
		erased, neighbor := r.keep(acme, "a"), r.keep("notes/other", "b")
		staging := newSerialService(t).replica(inDirectory(r.config.TempDir)).keep(acme, "c")
		s.forget(acme)
		s.awaitErased(erased)

		newer := r.keep(acme, "d")
		require.NoError(t, r.erase(t.Context(), acme))
		for _, dir := range []string{neighbor, staging, newer} {
			require.DirExists(t, dir)
		}
		require.ErrorContains(t, r.Close(), "data of 2 databases")
	})
}

func TestErasureDeletesTheKeptCopyOfAnEarlierProcess(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		first := s.replica()
		dir := first.keep(acme, "a")
		require.ErrorContains(t, first.Close(), acme+" is kept in "+dir)
		s.forget(acme)
		s.replica(inDirectory(first.config.TempDir))
		s.awaitErased(dir)
	})
}

func TestErasureDeletesAKeptCopyWithoutTheStore(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		r := s.replica()
		dir := r.keep(acme, "a")
		s.unmount()
		s.forget(acme)
		s.awaitErased(dir)
		require.NoError(t, r.Close())
	})
}

func TestErasureDeletesWhatAnEditHasLeft(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newSerialService(t)
		r := s.replica()
		t.Setenv("TMPDIR", r.config.TempDir)
		begin := func() *Edit {
			r.start(acme).write("a").stop()
			edit, err := r.config.Store.BeginEdit(t.Context(), s.acquire(acme))
			require.NoError(t, err)
			t.Cleanup(edit.Close)
			return edit
		}
		keep := func(edit *Edit) (dir string) {
			path, err := edit.Keep()
			require.NoError(t, err)
			return filepath.Dir(path)
		}

		failed := keep(begin())
		suspended := begin()
		killed := filepath.Join(r.config.TempDir, "leasenode-sqlite-KILLED", "other", "A")
		require.NoError(t, os.MkdirAll(killed, 0o700))
		s.forget(acme)
		s.awaitErased(failed)
		require.DirExists(t, killed, "a killed proxy may have the only copy of another tenant")

		late := keep(suspended)
		require.NoError(t, r.cleanUp(t.Context()))
		s.awaitErased(late)
	})
}

// The first release has kept such copies.
func TestKeptCopyWithoutALabelIsReportedAndStays(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		s := newSerialService(t)
		first := s.replica()
		dir := first.keep(acme, "a")
		require.Error(t, first.Close())
		require.NoError(t, os.Remove(dir+"/tenant.json"))

		r := s.replica(inDirectory(first.config.TempDir))
		require.Regexp(t, "does not name its tenant.*"+dir, s.log.String())
		s.forget(acme)
		require.NoError(t, r.erase(t.Context(), acme))
		require.DirExists(t, dir)
	})
}

func TestCloseSucceedsOnceTheKeptCopyIsDeleted(t *testing.T) {
	onFakeClock(t, func(t *testing.T) {
		r := newSerialService(t).replica()
		require.NoError(t, os.RemoveAll(r.keep(acme, "a")))
		require.NoError(t, r.Close())
	})
}

func TestFloorCoversOnlyTheCopiesOfItsOwnService(t *testing.T) {
	kept := label{Generation: 2, Epoch: 7, Cluster: "A", Store: "s", Location: "/notes"}
	for name, test := range map[string]struct {
		cluster string
		record  binding
		floor   uint64
		want    bool
	}{
		"erased":          {"A", binding{Cluster: "A", Store: "s", Location: "/notes", Generation: 2}, 7, true},
		"newer":           {"A", binding{Cluster: "A", Store: "s", Location: "/notes", Generation: 2}, 6, false},
		"store replaced":  {"A", binding{Cluster: "A", Store: "t", Location: "/empty", Generation: 1}, 8, true},
		"adopted before":  {"A", binding{Cluster: "A", Store: "s", Location: "/notes", Generation: 3}, 1, true},
		"not yet erased":  {"A", binding{Cluster: "A", Store: "s", Location: "/notes", Generation: 3}, 0, false},
		"restored":        {"B", binding{Cluster: "B", Store: "s", Location: "/notes", Generation: 2}, 1e15, true},
		"restored, older": {"B", binding{Cluster: "B", Store: "s", Location: "/notes", Generation: 2}, 6, false},
		"new cluster":     {"B", binding{Cluster: "B", Store: "t", Location: "/notes", Generation: 3}, 1, true},
		"no floor":        {"B", binding{Cluster: "B", Store: "t", Location: "/notes", Generation: 3}, 0, false},
		"not adopted":     {"B", binding{Cluster: "A", Store: "s", Location: "/notes", Generation: 2}, 1e15, false},
		"rehearsal":       {"B", binding{Cluster: "B", Store: "s", Location: "/copy", Generation: 2}, 1e15, false},
		"another server":  {"B", binding{Cluster: "B", Store: "t", Location: "/notes", Generation: 2}, 9, false},
	} {
		require.Equal(t, test.want, kept.isErased(pairing{cluster: test.cluster, record: test.record}, test.floor), name)
	}
}
