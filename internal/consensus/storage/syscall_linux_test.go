package storage_test

import (
	"os"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/internal/syscalltest"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/memdir"
)

// These tests fail each write and sync of an operation in turn, in the kernel. The operation must report that, and the
// next start must find all that was acknowledged.

// smallConfig has a journal of 64 KiB, and tolerates failures.
func smallConfig(t *testing.T, dir string) storage.Config {
	cfg := config(t, dir)
	cfg.JournalBytes, cfg.OnFailure = 64<<10, func(error) {}
	return cfg
}

// openWithVote returns stores with entries 1 to 5 and a vote, both only in the journal.
func openWithVote(t *testing.T) (s *storage.Stores, dir string) {
	dir = memdir.New(t)
	s, err := storage.Open(smallConfig(t, dir))
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() }) // it may repeat the fault's error
	require.NoError(t, s.Logs.StoreLogs(entries(1, 5, 1)))
	require.NoError(t, castVote(s, 1, "n1"))
	return s, dir
}

func TestFailedSystemCallIsNeverAcknowledged(t *testing.T) {
	large := entry(6, 1)
	large.Data = make([]byte, 20<<10) // bypasses the journal
	for name, c := range map[string]struct {
		do        func(*storage.Stores) error
		last      uint64 // of the log afterward
		candidate string
	}{
		"append":       {func(s *storage.Stores) error { return s.Logs.StoreLogs(entries(6, 7, 1)) }, 7, "n1"},
		"large append": {func(s *storage.Stores) error { return s.Logs.StoreLog(large) }, 6, "n1"},
		"vote":         {func(s *storage.Stores) error { return castVote(s, 2, "n22") }, 5, "n22"},
		"truncation":   {func(s *storage.Stores) error { return s.Logs.DeleteRange(4, 5) }, 3, "n1"},
		"stop":         {(*storage.Stores).Close, 5, "n1"},
	} {
		t.Run(name, func(t *testing.T) {
			syscalltest.EachFault(t, func(t *testing.T, f *syscalltest.Fault) {
				s, dir := openWithVote(t)
				lasts, candidates := []uint64{c.last}, []string{c.candidate}
				if failed := f.During(func() error { return c.do(s) }); failed {
					require.Error(t, setTerm(s, 9), "a write after the failure")
					lasts, candidates = append(lasts, 5), append(candidates, "n1")
				}
				_ = s.Close()

				s = open(t, smallConfig(t, dir))
				last, err := s.Logs.LastIndex()
				require.NoError(t, err)
				require.Contains(t, lasts, last)
				want := entries(1, last, 1)
				if last == large.Index {
					want = slices.Replace(want, 5, 6, large)
				}
				checkLog(t, s.Logs, want)
				require.Contains(t, candidates, readVote(t, s).candidate)
			})
		})
	}
}

func TestFailedSystemCallFailsASnapshot(t *testing.T) {
	syscalltest.EachFault(t, func(t *testing.T, f *syscalltest.Fault) {
		s, dir := openWithVote(t)
		f.During(func() error {
			_, err := takeSnapshot(s, 3, 1, 100)
			return err
		})
		_ = s.Close()
		checkLog(t, open(t, smallConfig(t, dir)).Logs, entries(1, 5, 1))
	})
}

func TestFailedSystemCallFailsAStart(t *testing.T) {
	s, stopped := openWithVote(t)
	crashed := crashCopy(t, stopped)
	closeStores(t, s)
	for name, c := range map[string]struct {
		dir  string
		last uint64
	}{"first": {t.TempDir(), 0}, "after a stop": {stopped, 5}, "after a crash": {crashed, 5}} {
		t.Run(name, func(t *testing.T) {
			syscalltest.EachFault(t, func(t *testing.T, f *syscalltest.Fault) {
				dir := memdir.New(t)
				require.NoError(t, os.CopyFS(dir, os.DirFS(c.dir)))
				var s *storage.Stores
				failed := f.During(func() (err error) {
					s, err = storage.Open(smallConfig(t, dir))
					return err
				})
				if !failed {
					closeStores(t, s)
				}
				checkLog(t, open(t, smallConfig(t, dir)).Logs, entries(1, c.last, 1))
			})
		})
	}
}
