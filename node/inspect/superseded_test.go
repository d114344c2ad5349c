package inspect

import (
	"errors"
	"io"
	"math"
	"path/filepath"
	"testing"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// checkSuperseded inspects a deposed leader that has installed its successor's snapshot, and stopped
// before its own uncommitted entries after that snapshot were replaced.
func (s stopped) checkSuperseded(t *testing.T) {
	successor, err := readDataDir(t.Context(), s.withEntry(t, 1, acquireBy("b")), t.TempDir())
	require.NoError(t, err)
	defer func() { require.NoError(t, successor.close()) }()
	r, err := successor.newReplay(math.MaxUint64)
	require.NoError(t, err)
	defer func() { require.NoError(t, r.close()) }()
	require.NoError(t, r.finish(t.Context()))
	snapshot, err := r.state.Snapshot()
	require.NoError(t, err)

	dir := copyOf(t, filepath.Join(s.dir, "n1"))
	s.tamper(t, dir, func(stores *storage.Stores, last raft.Log) error {
		for i := range uint64(2) {
			require.NoError(t, stores.Logs.StoreLog(&raft.Log{Index: last.Index + 1 + i, Term: last.Term, Data: acquireBy("a")(last.Term)}))
		}
		sink, err := stores.Snapshots.Create(raft.SnapshotVersionMax, last.Index+1, last.Term+1, raft.Configuration{}, 1, nil)
		require.NoError(t, err)
		return errors.Join(snapshot.Persist(sink), stores.Logs.DeleteRange(0, last.Index+1))
	})
	if result := mustInspect(t, dir); !result.OK {
		t.Errorf("a healthy directory has problems: %+v", result.Problems)
	}
	if result := mustInspect(t, dir, s.withEntry(t, 0, acquireBy("a"))); !result.OK {
		t.Errorf("an uncommitted entry contradicts another node's snapshot: %+v", result.Problems)
	}
	require.NoError(t, WriteBackup(t.Context(), dir, io.Discard))
}
