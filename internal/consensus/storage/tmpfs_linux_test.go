package storage_test

import (
	"errors"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// These tests fill a real file system. The stores have two defenses against that:
//
//   - While less than cfg.Reserve bytes are free, the log rejects entries with a FullError, and the node keeps running.
//   - A "ballast" file occupies some space. It is deleted when the disk is completely full, so that the node can still
//     write its vote.
//
// Unless a test sets cfg.Free to nil, that function fakes the free space, so a write can run into a real ENOSPC.
// entry(index, term) and entries(first, last, term) make log entries.

// smallDisk mounts a small file system. It skips the test if this process is not allowed to.
func smallDisk(t *testing.T, options string) string {
	t.Helper()
	dir := t.TempDir()
	if err := unix.Mount("tmpfs", dir, "tmpfs", 0, options); err != nil {
		t.Skipf("mount a file system: %v", err)
	}
	t.Cleanup(func() { assert.NoError(t, unix.Unmount(dir, unix.MNT_DETACH)) })
	return dir
}

// fillDisk uses up all free space. release frees it again.
func fillDisk(t *testing.T, dir string) (release func()) {
	t.Helper()
	path := filepath.Join(dir, "hog")
	f, err := os.Create(path)
	require.NoError(t, err)
	for err == nil {
		_, err = f.Write(make([]byte, 4096))
	}
	if !errors.Is(err, unix.ENOSPC) {
		t.Fatal(err)
	}
	require.NoError(t, f.Close())
	return func() { require.NoError(t, os.Remove(path)) }
}

// refillDisk uses up the space that has become free since fillDisk. It leaves 1 MiB for a vote, because the free
// space may be that of the deleted ballast file.
func refillDisk(t *testing.T, dir string) {
	t.Helper()
	f, err := os.OpenFile(filepath.Join(dir, "hog"), os.O_APPEND|os.O_WRONLY, 0)
	require.NoError(t, err)
	for err == nil {
		var fs unix.Statfs_t
		require.NoError(t, unix.Statfs(dir, &fs))
		if fs.Bavail*uint64(fs.Bsize) <= 1<<20 {
			break
		}
		_, err = f.Write(make([]byte, 4096))
	}
	require.NoError(t, f.Close())
}

func TestRealDiskFillsAndRecovers(t *testing.T) {
	dir := smallDisk(t, "size=40m")
	cfg := config(t, dir)
	cfg.Free = nil
	cfg.Reserve = 2 << 20
	var backend storage.Backend
	cfg.Wrap = func(b storage.Backend) storage.Backend {
		backend = b
		return b
	}
	filler := filepath.Join(dir, "filler") // is deleted later, to make room
	require.NoError(t, os.WriteFile(filler, make([]byte, 16<<20), 0o600))
	s := open(t, cfg)
	polltest.Eventually(t, polltest.Limit(), "a ballast file", func() bool {
		_, err := os.Stat(filepath.Join(dir, storage.BallastFile))
		return err == nil
	})

	// Append entries until only the reserve is left.
	written := uint64(0)
	fill := func() error {
		for {
			big := entry(written+1, 1)
			big.Data = make([]byte, 100<<10)
			if err := s.Logs.StoreLogs([]*raft.Log{big}); err != nil {
				return err
			}
			written++
		}
	}
	if _, ok := errors.AsType[*storage.FullError](fill()); !ok || !s.Full() {
		t.Fatalf("Full() = %t, Err() = %v; want true after a FullError", s.Full(), s.Err())
	}

	// A move that began before the disk was full may still be running, and would rightly stop the node with ENOSPC.
	require.NoError(t, backend.Move())

	// Another file uses up the reserve too. The node must still be able to vote, but not to append.
	release := fillDisk(t, dir)
	polltest.Eventually(t, polltest.Limit(), "the ballast file to be deleted", func() bool {
		refillDisk(t, dir)
		_, err := os.Stat(filepath.Join(dir, storage.BallastFile))
		return err != nil
	})
	require.NoError(t, castVote(s, 9, "n3"))
	if _, ok := errors.AsType[*storage.FullError](s.Logs.StoreLog(entry(written+1, 1))); !ok {
		t.Error("StoreLog on a full disk did not return a FullError")
	}

	// With free space, appends succeed again, and nothing has been lost.
	release()
	require.NoError(t, os.Remove(filler))
	polltest.Eventually(t, polltest.Limit(), "the disk to have space", func() bool { return !s.Full() })
	require.NoError(t, s.Logs.StoreLog(entry(written+1, 1)))
	closeStores(t, s)

	reopened := open(t, config(t, dir))
	if last, err := reopened.Logs.LastIndex(); last != written+1 || err != nil || written < 50 {
		t.Errorf("LastIndex() = %d, want %d; error: %v", last, written+1, err)
	}
	if got := readVote(t, reopened); got.candidate != "n3" {
		t.Errorf("vote = %+v, want candidate n3", got)
	}
	closeStores(t, reopened)
}

// If a write to the log runs into ENOSPC, the node stops. When there is space again, it starts with everything
// that it has acknowledged.
func TestRealDiskENOSPCStopsBolt(t *testing.T) {
	dir := smallDisk(t, "size=24m")
	var failed failures
	cfg := config(t, dir)
	cfg.OnFailure = failed.onFailure
	cfg.Reserve = 1 // practically no reserve
	s := open(t, cfg)
	require.NoError(t, s.Logs.StoreLogs(entries(1, 50, 1)))
	release := fillDisk(t, dir)
	var err error
	last := uint64(50)
	for err == nil {
		err = s.Logs.StoreLog(entry(last+1, 1))
		if err == nil {
			last++
		}
	}
	if !errors.Is(err, unix.ENOSPC) {
		t.Fatal(err)
	}
	checkFailStop(t, s, err, &failed) // all further writes fail
	closeStores(t, s)

	// The log is intact, both in a copy on another disk and, once there is space, on this one.
	// The move may have failed during the last append, whose outcome is then unknown.
	copied := open(t, config(t, crashCopy(t, dir)))
	if stored, _ := copied.Logs.LastIndex(); stored == last+1 {
		last++
	}
	checkLog(t, copied.Logs, entries(1, last, 1))
	release()
	reopened := open(t, config(t, dir))
	require.NoError(t, reopened.Logs.StoreLogs(entries(last+1, last+20, 1)))
	checkLog(t, reopened.Logs, entries(1, last+20, 1))
	closeStores(t, reopened)
}

// The unmoved entries need more space in raft.db than there is. A start leaves them in the journal.
func TestRealDiskThatIsFullKeepsNoCrashedNodeFromStarting(t *testing.T) {
	crashed := t.TempDir()
	cfg := config(t, crashed)
	cfg.JournalBytes = 0
	large := entry(1, 1)
	large.Data = make([]byte, 900<<10)
	require.NoError(t, open(t, cfg).Logs.StoreLog(large))

	dir := smallDisk(t, "size=8m")
	require.NoError(t, os.CopyFS(dir, os.DirFS(crashed)))
	release := fillDisk(t, dir)
	s := open(t, config(t, dir))
	require.NoError(t, castVote(s, 2, "n2"))
	checkLog(t, s.Logs, []*raft.Log{large})
	release()
}

// Nothing depends on a snapshot before it is finished, so ENOSPC only cancels it.
func TestRealDiskENOSPCCancelsSnapshot(t *testing.T) {
	dir := smallDisk(t, "size=8m")
	cfg := config(t, dir)
	cfg.Reserve = 1
	cfg.Free = func(string) (uint64, error) { return 10 << 20, nil } // overstates the free space
	s := open(t, cfg)
	require.NoError(t, s.Logs.StoreLogs(entries(1, 9, 1)))
	_, err := takeSnapshot(s, 4, 1, 100<<10)
	require.NoError(t, err)
	if _, err := takeSnapshot(s, 9, 1, 20<<20); !errors.Is(err, unix.ENOSPC) {
		t.Fatalf("takeSnapshot() = %v, want ENOSPC", err)
	}
	// The space of the snapshot is free again.
	require.NoError(t, os.WriteFile(filepath.Join(dir, "other"), make([]byte, 6<<20), 0o600))
	require.NoError(t, s.Logs.StoreLogs(entries(10, 12, 1)))
	usable, err := s.Snapshots.List()
	if err != nil || len(usable) != 1 || usable[0].Index != 4 {
		t.Errorf("List() = %v, %v; want only snapshot 4", usable, err)
	}
	checkNoUnfinished(t, dir)
	if failures := metricValue(t, cfg, "leasenode_snapshot_failures_total", "taken"); failures != 1 {
		t.Errorf("leasenode_snapshot_failures_total = %v, want 1", failures)
	}
	closeStores(t, s)
}
