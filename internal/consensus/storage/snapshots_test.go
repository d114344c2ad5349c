package storage_test

import (
	"errors"
	"io"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/memdir"
)

// The stores retain the two newest intact snapshots.
//
// entries(first, last, term) makes log entries, and takeSnapshot(s, index, term, size) stores a snapshot. crashCopy
// copies a directory as a process crash would leave it.

// usable returns the indexes of the snapshots that List returns.
func usable(t *testing.T, s *storage.Stores) []uint64 {
	t.Helper()
	metas, err := s.Snapshots.List()
	require.NoError(t, err)
	var indexes []uint64
	for _, m := range metas {
		indexes = append(indexes, m.Index)
	}
	return indexes
}

func wantUsable(t *testing.T, s *storage.Stores, want ...uint64) {
	t.Helper()
	if got := usable(t, s); !slices.Equal(got, want) {
		t.Errorf("usable snapshots = %v, want %v", got, want)
	}
}

// beginSnapshot starts to write a snapshot at index, in term 1.
func beginSnapshot(s *storage.Stores, index uint64) (raft.SnapshotSink, error) {
	const version, term, configurationIndex = 1, 1, 1
	_, trans := raft.NewInmemTransport("n1")
	return s.Snapshots.Create(version, index, term, raft.Configuration{}, configurationIndex, trans)
}

func TestSnapshotRoundTrip(t *testing.T) {
	dir := t.TempDir()
	cfg := config(t, dir)
	s := open(t, cfg)
	require.NoError(t, s.Logs.StoreLogs(entries(1, 40, 3)))
	var ids []string
	for _, index := range []uint64{10, 20, 30} {
		id, err := takeSnapshot(s, index, 3, 5000)
		require.NoError(t, err)
		ids = append(ids, id)
	}
	wantUsable(t, s, 30, 20)
	meta, state, err := s.Snapshots.Open(ids[2])
	require.NoError(t, err)
	content, err := io.ReadAll(state)
	require.NoError(t, errors.Join(err, state.Close()))
	assert.Equal(t, snapshotState(30, 5000), content)
	assert.EqualValues(t, 30, meta.Index)
	assert.EqualValues(t, 3, meta.Term)
	assert.EqualValues(t, "n1", meta.Configuration.Servers[0].ID)
	assert.EqualValues(t, 5000, meta.Size)
	if _, _, err := s.Snapshots.Open(ids[0]); err == nil {
		t.Error("Open(removed snapshot) succeeded, want an error")
	}
	if size := gaugeValue(t, cfg, "leasenode_snapshot_bytes"); size != 5000 {
		t.Errorf("leasenode_snapshot_bytes = %v, want 5000", size)
	}
	wantUsable(t, open(t, config(t, crashCopy(t, dir))), 30, 20)
}

func TestSnapshotIsSkippedIfIncomplete(t *testing.T) {
	dir := t.TempDir()
	s := open(t, config(t, dir))
	require.NoError(t, s.Logs.StoreLogs(entries(1, 40, 1)))
	_, err := takeSnapshot(s, 10, 1, 5000)
	require.NoError(t, err)
	sink, err := beginSnapshot(s, 20)
	require.NoError(t, err)
	_, err = sink.Write(make([]byte, 9000))
	require.NoError(t, err)

	// Crash while the snapshot is being written.
	copied := crashCopy(t, dir)
	reopened := open(t, config(t, copied))
	wantUsable(t, reopened, 10)
	checkNoUnfinished(t, copied)
	closeStores(t, reopened)

	// Finish the snapshot. A second Close and a late Cancel have no effect.
	require.NoError(t, sink.Close())
	require.NoError(t, sink.Close())
	require.NoError(t, sink.Cancel())
	wantUsable(t, s, 20, 10)

	// Crash after raft has finished the snapshot, but before its checksum is written.
	copied = crashCopy(t, dir)
	require.NoError(t, os.Remove(filepath.Join(copied, "snapshots", sink.ID(), "meta.sum")))
	reopened = open(t, config(t, copied))
	wantUsable(t, reopened, 10)
	closeStores(t, reopened)
	checkNoUnfinished(t, dir)
}

func checkNoUnfinished(t *testing.T, dir string) {
	t.Helper()
	if left, err := filepath.Glob(filepath.Join(dir, "snapshots", "*.tmp")); err != nil || len(left) > 0 {
		t.Errorf("unfinished snapshots = %v, %v; want none", left, err)
	}
}

func TestSnapshotCancelRemovesFiles(t *testing.T) {
	cfg := config(t, t.TempDir())
	s := open(t, cfg)
	require.NoError(t, s.Logs.StoreLogs(entries(1, 40, 1)))
	sink, err := beginSnapshot(s, 20)
	require.NoError(t, err)
	require.NoError(t, sink.Cancel())
	if err := sink.Close(); err == nil {
		t.Error("Close() after Cancel succeeded, want an error")
	}
	wantUsable(t, s)
	if left, err := os.ReadDir(filepath.Join(cfg.Dir, "snapshots")); err != nil || len(left) > 0 {
		t.Errorf("snapshot directories = %v, %v; want none", left, err)
	}
	if failures := metricValue(t, cfg, "leasenode_snapshot_failures_total", "taken"); failures != 1 {
		t.Errorf("leasenode_snapshot_failures_total = %v, want 1", failures)
	}
}

// A snapshot at index 90, beyond the end of the log, can only come from the leader. So its cancellation counts as a
// failure to receive a snapshot, not to take one.
func TestSnapshotFailuresAreCountedBySource(t *testing.T) {
	cfg := config(t, t.TempDir())
	s := open(t, cfg)
	require.NoError(t, s.Logs.StoreLogs(entries(1, 40, 1)))
	sink, err := beginSnapshot(s, 90)
	require.NoError(t, err)
	require.NoError(t, sink.Cancel())
	for source, want := range map[string]float64{"taken": 0, "received": 1} {
		if failures := metricValue(t, cfg, "leasenode_snapshot_failures_total", source); failures != want {
			t.Errorf("leasenode_snapshot_failures_total{%s} = %v, want %v", source, failures, want)
		}
	}
}

// Corrupt snapshots do not count toward the number retained.
func TestSnapshotRetentionIgnoresCorruptSnapshots(t *testing.T) {
	dir := t.TempDir()
	s := open(t, config(t, dir))
	require.NoError(t, s.Logs.StoreLogs(entries(1, 40, 1)))
	_, err := takeSnapshot(s, 10, 1, 100)
	require.NoError(t, err)
	id, err := takeSnapshot(s, 20, 1, 100)
	require.NoError(t, err)
	closeStores(t, s)
	require.NoError(t, os.Truncate(filepath.Join(dir, "snapshots", id, "state.bin"), 99))
	var logged logtest.Buffer
	cfg := config(t, dir)
	cfg.Logger = hclog.New(&hclog.LoggerOptions{Output: &logged})
	s = open(t, cfg)
	wantUsable(t, s, 10)
	assert.Contains(t, logged.String(), "state.bin is corrupt")
	assert.NotContains(t, logged.String(), storage.RecoveryAdvice, "no data was lost")
	_, err = takeSnapshot(s, 30, 1, 100)
	require.NoError(t, err)
	wantUsable(t, s, 30, 10)
	_, err = takeSnapshot(s, 40, 1, 100)
	require.NoError(t, err)
	wantUsable(t, s, 40, 30)
	if left, err := os.ReadDir(filepath.Join(dir, "snapshots")); err != nil || len(left) != 2 {
		t.Errorf("snapshot directories = %v, %v; want 2", left, err)
	}
}

// Raft compacts the log up to a snapshot, so one that cannot be restored must never count.
func TestSnapshotThatFailsVerificationIsDiscarded(t *testing.T) {
	cfg := config(t, memdir.New(t))
	cfg.VerifySnapshot = func(io.Reader) error { return errInjected }
	s := open(t, cfg)
	require.ErrorIs(t, snapshotAt(4)(s), errInjected)
	wantUsable(t, s)
	require.NoError(t, s.Err())
}

func TestSnapshotSurvivesCancellationOfAnother(t *testing.T) {
	s := open(t, config(t, memdir.New(t)))
	kept, err := beginSnapshot(s, 20)
	require.NoError(t, err)
	canceled, err := beginSnapshot(s, 30)
	require.NoError(t, err)
	require.NoError(t, errors.Join(canceled.Cancel(), kept.Close()))
	wantUsable(t, s, 20)
}

// The node crashes after it has finished a snapshot, but before it has stored the index. The next start must store it,
// because raft continues the log after that snapshot.
func TestOpenRecordsIndexOfNewestSnapshot(t *testing.T) {
	s, backend := openObserved(t)
	var crashed string
	backend.beforeNext = func() { crashed = crashCopy(t, backend.dir) }
	require.NoError(t, snapshotAt(20)(s))
	require.NoError(t, open(t, config(t, crashed)).Logs.StoreLog(entry(21, 1)))
}

func TestSnapshotOlderThanLatestIsRejected(t *testing.T) {
	s := open(t, config(t, t.TempDir()))
	require.NoError(t, s.Logs.StoreLogs(entries(1, 40, 1)))
	_, err := takeSnapshot(s, 30, 1, 100)
	require.NoError(t, err)
	if _, err := takeSnapshot(s, 29, 1, 100); err == nil || s.Err() != nil {
		t.Errorf("takeSnapshot() = %v, Err() = %v; want an error and nil", err, s.Err())
	}
}

// CheckGap detects that entries are missing from a data directory. Its input is:
//
//	First, Last    the range of the log
//	Snapshot       the index of the newest usable snapshot
//	SnapshotIndex  the index of the newest snapshot that was ever finished, which is higher if that one was lost
//
// The usable snapshot and the log must together have no hole, and reach at least SnapshotIndex.
func TestCheckGap(t *testing.T) {
	for _, c := range []struct {
		name     string
		extent   storage.Contents
		from, to uint64 // the missing entries, 0 if there are none
	}{
		{name: "new", extent: storage.Contents{}},
		{name: "log only", extent: storage.Contents{First: 1, Last: 9}},
		{name: "snapshot only", extent: storage.Contents{Snapshot: 9, SnapshotIndex: 9}},
		{name: "overlapping", extent: storage.Contents{First: 5, Last: 20, Snapshot: 9, SnapshotIndex: 9}},
		{name: "joining", extent: storage.Contents{First: 10, Last: 20, Snapshot: 9, SnapshotIndex: 9}},
		{name: "the log is behind", extent: storage.Contents{First: 1, Last: 5, Snapshot: 9, SnapshotIndex: 9}},
		{name: "unrecorded snapshot", extent: storage.Contents{First: 1, Last: 20, Snapshot: 9}},
		{
			name:   "older snapshot, log covers the rest",
			extent: storage.Contents{First: 1, Last: 20, Snapshot: 5, SnapshotIndex: 9},
		},
		{
			name:   "older snapshot, log exactly covers the rest",
			extent: storage.Contents{First: 6, Last: 9, Snapshot: 5, SnapshotIndex: 9},
		},
		{name: "no snapshot, complete log", extent: storage.Contents{First: 1, Last: 20, SnapshotIndex: 9}},
		{name: "gap", extent: storage.Contents{First: 11, Last: 20, Snapshot: 9, SnapshotIndex: 9}, from: 10, to: 10},
		{name: "no snapshot", extent: storage.Contents{First: 10, Last: 20, SnapshotIndex: 9}, from: 1, to: 9},
		{name: "no snapshot and no log", extent: storage.Contents{SnapshotIndex: 9}, from: 1, to: 9},
		{
			name:   "older snapshot, log starts too late",
			extent: storage.Contents{First: 10, Last: 20, Snapshot: 5, SnapshotIndex: 9},
			from:   6,
			to:     9,
		},
		{
			name:   "older snapshot, log ends too early",
			extent: storage.Contents{First: 3, Last: 7, Snapshot: 5, SnapshotIndex: 9},
			from:   8,
			to:     9,
		},
		{name: "older snapshot, no log", extent: storage.Contents{Snapshot: 5, SnapshotIndex: 9}, from: 6, to: 9},
		{
			name:   "older snapshot, log ends before it",
			extent: storage.Contents{First: 1, Last: 3, Snapshot: 5, SnapshotIndex: 9},
			from:   6,
			to:     9,
		},
	} {
		err := storage.CheckGap("dir", c.extent)
		gap, rejected := errors.AsType[*storage.GapError](err)
		if rejected != (c.from > 0) || (rejected && (gap.From != c.from || gap.To != c.to)) {
			t.Errorf("CheckGap(%s) = %v, want gap %d to %d", c.name, err, c.from, c.to)
		}
	}
}

// The log begins at 21, with snapshots at 10 and 30. Losing the first is harmless. Without the second, entries 11 to 20
// are missing, and Open must fail, or raft would continue with the older state.
func TestOpenReportsLostSnapshotAsGap(t *testing.T) {
	dir := t.TempDir()
	s := open(t, config(t, dir))
	require.NoError(t, s.Logs.StoreLogs(entries(1, 40, 1)))
	first, err := takeSnapshot(s, 10, 1, 100)
	require.NoError(t, err)
	second, err := takeSnapshot(s, 30, 1, 100)
	require.NoError(t, err)
	require.NoError(t, s.Logs.DeleteRange(1, 20))
	closeStores(t, s)
	for _, c := range []struct {
		lost     []string
		from, to uint64
	}{
		{lost: []string{first}},
		{lost: []string{second}, from: 11, to: 20},
		{lost: []string{first, second}, from: 1, to: 20},
	} {
		copied := crashCopy(t, dir)
		for _, id := range c.lost {
			require.NoError(t, os.RemoveAll(filepath.Join(copied, "snapshots", id)))
		}
		reopened, err := storage.Open(config(t, copied))
		gap, rejected := errors.AsType[*storage.GapError](err)
		if rejected != (c.from > 0) || (rejected && (gap.From != c.from || gap.To != c.to)) {
			t.Errorf("Open() without %v = %v, want gap %d to %d", c.lost, err, c.from, c.to)
		}
		if err == nil {
			closeStores(t, reopened)
		}
	}
}

func TestGapErrorNamesOnlyAnExistingSnapshot(t *testing.T) {
	assert.ErrorContains(t, &storage.GapError{From: 1, To: 20}, "(there are none)")
	assert.ErrorContains(t, &storage.GapError{From: 11, To: 20, Snapshot: 10}, "(the newest ends at 10)")
}
