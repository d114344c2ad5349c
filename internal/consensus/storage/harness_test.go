package storage_test

import (
	"bytes"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// defaultFreeBytes is enough for writes, but not for a ballast file, which tests would have to
// copy.
const defaultFreeBytes = 70 << 20

// testJournalBytes is small, because tests copy it often.
const testJournalBytes = 512 << 10

// config returns a configuration for dir with enough free space. A storage failure fails the test.
func config(t *testing.T, dir string) storage.Config {
	return storage.Config{
		Dir: dir, Logger: hclog.NewNullLogger(), Registry: prometheus.NewRegistry(),
		OnFailure: func(err error) { t.Errorf("unexpected OnFailure(%v)", err) },
		OnHang:    func(err error) { t.Errorf("unexpected OnHang(%v)", err) },
		IsLeader:  func() bool { return false },
		Free:      func(string) (uint64, error) { return defaultFreeBytes, nil },

		JournalBytes: testJournalBytes,
	}
}

// boltConfig is config for a test of raft.db, which then gets every write.
func boltConfig(t *testing.T, dir string) storage.Config {
	cfg := config(t, dir)
	cfg.Wrap = storage.BypassJournal
	return cfg
}

// open opens the stores and closes them when the test ends.
func open(t *testing.T, cfg storage.Config) *storage.Stores {
	t.Helper()
	s, err := storage.Open(cfg)
	require.NoError(t, err)
	t.Cleanup(func() { closeStores(t, s) })
	return s
}

func closeStores(t *testing.T, s *storage.Stores) {
	t.Helper()
	assert.NoError(t, s.Close())
}

// crashCopy returns a copy of dir as a process crash would leave it. No move may be in progress.
func crashCopy(t *testing.T, dir string) string {
	t.Helper()
	for {
		to := filepath.Join(t.TempDir(), "copy")
		err := os.CopyFS(to, os.DirFS(dir))
		if errors.Is(err, fs.ErrNotExist) { // a file was renamed during the copy
			require.NoError(t, os.RemoveAll(to))
			continue
		}
		require.NoError(t, err)
		return to
	}
}

func entry(index, term uint64) *raft.Log {
	return &raft.Log{
		Index:      index,
		Term:       term,
		Data:       fmt.Appendf(nil, "entry %d of term %d", index, term),
		AppendedAt: time.Unix(int64(uint32(index)), 5),
	}
}

// entries returns the entries from first to last, inclusive. Their content depends only on index and term.
func entries(first, last, term uint64) []*raft.Log {
	var logs []*raft.Log
	for i := first; i <= last; i++ {
		logs = append(logs, entry(i, term))
	}
	return logs
}

func sameEntry(a, b *raft.Log) bool {
	return a.Index == b.Index && a.Term == b.Term && a.Type == b.Type && bytes.Equal(a.Data, b.Data) &&
		bytes.Equal(a.Extensions, b.Extensions) && a.AppendedAt.Equal(b.AppendedAt)
}

// checkLog fails the test if the log is not exactly want.
func checkLog(t *testing.T, logs raft.LogStore, want []*raft.Log) {
	t.Helper()
	require.NoError(t, compareLog(logs, want))
}

func compareLog(logs raft.LogStore, want []*raft.Log) error {
	first, err1 := logs.FirstIndex()
	last, err2 := logs.LastIndex()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	var wantFirst, wantLast uint64
	if len(want) > 0 {
		wantFirst = want[0].Index
		wantLast = want[len(want)-1].Index
	}
	if first != wantFirst || last != wantLast {
		return fmt.Errorf("log range = %d to %d, want %d to %d", first, last, wantFirst, wantLast)
	}
	for _, w := range want {
		var got raft.Log
		if err := logs.GetLog(w.Index, &got); err != nil {
			return fmt.Errorf("entry %d: %w", w.Index, err)
		}
		if !sameEntry(&got, w) {
			return fmt.Errorf("entry %d is %+v, want %+v", w.Index, got, *w)
		}
	}
	for _, outside := range []uint64{wantFirst - 1, wantLast + 1} {
		if err := logs.GetLog(outside, &raft.Log{}); !errors.Is(err, raft.ErrLogNotFound) {
			return fmt.Errorf("GetLog(%d) = %v, want ErrLogNotFound", outside, err)
		}
	}
	return nil
}

// vote has the values that raft reads before it votes: the current term, and the term and candidate of its last
// vote.
type vote struct {
	current, term uint64
	candidate     string
}

func readVote(t *testing.T, s *storage.Stores) vote {
	t.Helper()
	number := func(key string) uint64 {
		v, err := s.Stable.GetUint64([]byte(key))
		if err != nil && err.Error() != "not found" {
			t.Fatal(err)
		}
		return v
	}
	candidate, err := s.Stable.Get([]byte("LastVoteCand"))
	if err != nil && err.Error() != "not found" {
		t.Fatal(err)
	}
	return vote{number("CurrentTerm"), number("LastVoteTerm"), string(candidate)}
}

func setTerm(s *storage.Stores, term uint64) error {
	return s.Stable.SetUint64([]byte("CurrentTerm"), term)
}

// castVote writes a vote as raft does.
func castVote(s *storage.Stores, term uint64, candidate string) error {
	if err := s.Stable.SetUint64([]byte("LastVoteTerm"), term); err != nil {
		return err
	}
	return s.Stable.Set([]byte("LastVoteCand"), []byte(candidate))
}

// takeSnapshot takes a snapshot of size bytes up to index.
func takeSnapshot(s *storage.Stores, index, term uint64, size int) (string, error) {
	_, trans := raft.NewInmemTransport("n1")
	members := raft.Configuration{Servers: []raft.Server{{ID: "n1", Address: "n1"}}}
	sink, err := s.Snapshots.Create(1, index, term, members, 1, trans)
	if err != nil {
		return "", err
	}
	for part := range slices.Chunk(snapshotState(index, size), 64<<10) {
		if _, err := sink.Write(part); err != nil {
			return "", errors.Join(err, sink.Cancel())
		}
	}
	return sink.ID(), sink.Close()
}

func snapshotState(index uint64, size int) []byte {
	return bytes.Repeat([]byte{byte(index), 1, 2, 3}, size/4+1)[:size]
}

// failures records calls to OnFailure.
type failures struct {
	count atomic.Int32
	err   atomic.Pointer[error]
}

func (f *failures) onFailure(err error) {
	f.count.Add(1)
	f.err.Store(&err)
}

func isCorrupt(err error) bool {
	_, ok := errors.AsType[*storage.CorruptError](err)
	return ok
}
