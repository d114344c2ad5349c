package storage_test

import (
	"io/fs"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"
)

// A killed process loses nothing that it has written, so crash tests cannot notice a missing or late fsync. The kernel
// can: a synced file has no dirty pages.
func TestStoresSyncBeforeTheyReturn(t *testing.T) {
	probe := filepath.Join(t.TempDir(), "probe")
	require.NoError(t, os.WriteFile(probe, []byte("unsynced"), 0o600))
	if dirty, err := dirtyPages(probe); dirty == 0 {
		t.Skipf("needs Linux 6.5, and a temporary directory on a disk (error: %v)", err)
	}

	dir := t.TempDir()
	s := open(t, config(t, dir))
	requireSynced := func(operation string, err error) {
		t.Helper()
		require.NoError(t, err, operation)
		require.NoError(t, filepath.WalkDir(dir, func(path string, entry fs.DirEntry, err error) error {
			if err != nil || entry.IsDir() {
				return err
			}
			dirty, err := dirtyPages(path)
			require.Zero(t, dirty, "dirty pages of %s after %s", entry.Name(), operation)
			return err
		}))
	}

	requireSynced("a start", nil)
	requireSynced("an append", s.Logs.StoreLogs(entries(1, 10, 1)))
	requireSynced("a single append", s.Logs.StoreLog(entry(11, 1)))
	requireSynced("a new term", setTerm(s, 2))
	requireSynced("a vote", castVote(s, 2, "n2"))
	requireSynced("a truncation", s.Logs.DeleteRange(9, 11))
	_, err := takeSnapshot(s, 5, 1, 5000)
	requireSynced("a snapshot", err)
	requireSynced("a compaction", s.Logs.DeleteRange(1, 4))
	requireSynced("an append before the stop", s.Logs.StoreLog(entry(9, 2)))
	requireSynced("a stop", s.Close())
}

// dirtyPages returns how many pages of a file have not reached the disk.
func dirtyPages(path string) (uint64, error) {
	f, err := os.Open(path)
	if err != nil {
		return 0, err
	}
	defer f.Close()
	var stat unix.Cachestat_t
	err = unix.Cachestat(uint(f.Fd()), &unix.CachestatRange{}, &stat, 0)
	return stat.Dirty + stat.Writeback, err
}
