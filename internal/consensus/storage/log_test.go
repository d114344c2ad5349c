package storage_test

import (
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/testsize"
)

// entries(first, last, term) makes log entries, and checkLog
// compares the whole log. takeSnapshot(s, index, term, size) stores a snapshot, which allows deleting the entries up to
// index. crashCopy copies a directory as a process crash would leave it.

func TestLogRoundTrip(t *testing.T) {
	dir := t.TempDir()
	logs := []*raft.Log{
		{Index: 1, Term: 1, Type: raft.LogConfiguration, Data: []byte("members")},
		{Index: 2, Term: 1, Type: raft.LogNoop},
		{Index: 3, Term: 1, Data: []byte{}, Extensions: []byte("extra"), AppendedAt: time.Now()},
		{Index: 4, Term: 2, Type: raft.LogBarrier, Data: make([]byte, 300_000), Extensions: make([]byte, 3)},
	}
	s := open(t, config(t, dir))
	checkLog(t, s.Logs, nil)
	require.NoError(t, s.Logs.StoreLog(logs[0]))
	require.NoError(t, s.Logs.StoreLogs(logs[1:]))
	require.NoError(t, s.Logs.StoreLogs(nil))
	checkLog(t, s.Logs, logs)
	if logs[2].Extensions == nil || string(logs[2].Extensions) != "extra" {
		t.Error("StoreLogs modified the caller's entry")
	}
	closeStores(t, s)
	checkLog(t, open(t, config(t, dir)).Logs, logs)
}

func TestLogTruncatesPrefixAndSuffix(t *testing.T) {
	dir := t.TempDir()
	s := open(t, config(t, dir))
	require.NoError(t, s.Logs.StoreLogs(entries(1, 20, 1)))
	_, err := takeSnapshot(s, 10, 1, 8)
	require.NoError(t, err)

	// Delete a prefix.
	require.NoError(t, s.Logs.DeleteRange(0, 5))
	checkLog(t, s.Logs, entries(6, 20, 1))

	// Delete a suffix, and overwrite it in a later term.
	require.NoError(t, s.Logs.DeleteRange(15, 99))
	require.NoError(t, s.Logs.DeleteRange(30, 40)) // beyond the log
	require.NoError(t, s.Logs.DeleteRange(12, 11)) // an empty range
	checkLog(t, s.Logs, entries(6, 14, 1))
	require.NoError(t, s.Logs.StoreLogs(entries(15, 17, 2)))
	want := append(entries(6, 14, 1), entries(15, 17, 2)...)
	checkLog(t, s.Logs, want)

	// After a crash, delete everything, and start again.
	reopened := open(t, config(t, crashCopy(t, dir)))
	checkLog(t, reopened.Logs, want)
	require.NoError(t, reopened.Logs.DeleteRange(6, 17))
	checkLog(t, reopened.Logs, nil)
	require.NoError(t, reopened.Logs.StoreLogs(entries(6, 7, 3)))
	checkLog(t, reopened.Logs, entries(6, 7, 3))
}

// A snapshot at index 100 overtakes a log of entries 1 to 5. Appending entry 101 must drop those, to avoid a gap.
func TestLogBehindASnapshotIsReplaced(t *testing.T) {
	dir := t.TempDir()
	s := open(t, config(t, dir))
	require.NoError(t, s.Logs.StoreLogs(entries(1, 5, 1)))
	_, err := takeSnapshot(s, 100, 2, 8)
	require.NoError(t, err)
	s = open(t, config(t, crashCopy(t, dir))) // raft deletes no entries at startup
	checkLog(t, s.Logs, entries(1, 5, 1))
	require.NoError(t, s.Logs.StoreLogs(entries(101, 102, 2)))
	checkLog(t, s.Logs, entries(101, 102, 2))
}

func TestLogRejectsGaps(t *testing.T) {
	for name, write := range map[string]func(*storage.Stores) error{
		"gap":              func(s *storage.Stores) error { return s.Logs.StoreLog(entry(12, 1)) },
		"gap within batch": func(s *storage.Stores) error { return s.Logs.StoreLogs([]*raft.Log{entry(11, 1), entry(13, 1)}) },
		"duplicate entry":  func(s *storage.Stores) error { return s.Logs.StoreLog(entry(10, 1)) },
		"entry covered by snapshot": func(s *storage.Stores) error {
			if _, err := takeSnapshot(s, 10, 1, 8); err != nil {
				return err
			}
			return s.Logs.StoreLog(entry(10, 1))
		},
		"gap after snapshot": func(s *storage.Stores) error {
			return errors.Join(snapshotAt(20)(s), s.Logs.StoreLog(entry(22, 1)))
		},
		"index 0":                 func(s *storage.Stores) error { return s.Logs.StoreLog(entry(0, 1)) },
		"delete middle":           func(s *storage.Stores) error { return s.Logs.DeleteRange(4, 6) },
		"delete without snapshot": func(s *storage.Stores) error { return s.Logs.DeleteRange(1, 9) },
		"delete beyond snapshot": func(s *storage.Stores) error {
			return errors.Join(snapshotAt(8)(s), s.Logs.DeleteRange(1, 9))
		},
	} {
		t.Run(name, func(t *testing.T) {
			var failed failures
			dir := t.TempDir()
			cfg := config(t, dir)
			cfg.OnFailure = failed.onFailure
			s := open(t, cfg)
			require.NoError(t, s.Logs.StoreLogs(entries(1, 10, 1)))
			err := write(s)
			var storage *storage.Error
			if !errors.As(err, &storage) || failed.count.Load() != 1 {
				t.Fatalf("invalid write = %v with %d OnFailure calls, want a storage.Error and 1", err, failed.count.Load())
			}
			checkLog(t, open(t, config(t, crashCopy(t, dir))).Logs, entries(1, 10, 1))
		})
	}
	s := open(t, config(t, t.TempDir()))
	if err := s.Logs.DeleteRange(1, 5); err != nil {
		t.Errorf("DeleteRange() on an empty log = %v, want nil", err)
	}
}

func TestLogOfManyEntriesReopens(t *testing.T) {
	dir := t.TempDir()
	long := entries(1, testsize.Pick[uint64](20_000, 5000), 1)
	s := open(t, config(t, dir))
	require.NoError(t, s.Logs.StoreLogs(long))
	closeStores(t, s)
	checkLog(t, open(t, config(t, dir)).Logs, long)
}
