package inspect

import (
	"bytes"
	"os"
	"path/filepath"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// copyAsWAL returns a copy of the cluster with its logs converted to the WAL format.
func (s clusterFixture) copyAsWAL(t *testing.T) string {
	t.Helper()
	dir := copyOf(t, s.dir)
	for _, id := range []string{"n1", "n2", "n3"} {
		from := openStores(t, filepath.Join(copyOf(t, s.dir), id), storage.LogBolt)
		require.NoError(t, os.Remove(filepath.Join(dir, id, storage.LogFile)))
		to := openStores(t, filepath.Join(dir, id), storage.LogWAL)
		copyLogEntries(t, to, from)
		copyVote(t, to, from)
		require.NoError(t, from.Close())
		require.NoError(t, to.Close())
	}
	return dir
}

func openStores(t *testing.T, dir string, kind storage.LogKind) *storage.Stores {
	t.Helper()
	fail := func(err error) { t.Error(err) }
	stores, err := storage.Open(storage.Config{
		Dir: dir, Log: kind, Logger: hclog.NewNullLogger(), Registry: prometheus.NewRegistry(),
		OnFailure: fail, OnHang: fail, IsLeader: func() bool { return false },
	})
	require.NoError(t, err)
	return stores
}

func copyLogEntries(t *testing.T, to, from *storage.Stores) {
	t.Helper()
	first, err := from.Logs.FirstIndex()
	require.NoError(t, err)
	last, err := from.Logs.LastIndex()
	require.NoError(t, err)
	for i := first; i <= last; i++ {
		var log raft.Log
		require.NoError(t, from.Logs.GetLog(i, &log))
		require.NoError(t, to.Logs.StoreLog(&log))
	}
}

func copyVote(t *testing.T, to, from *storage.Stores) {
	t.Helper()
	for _, key := range []string{"CurrentTerm", "LastVoteTerm", "LastVoteCand"} {
		value, err := from.Stable.Get([]byte(key))
		if err != nil && err.Error() == "not found" {
			continue // it has not voted
		}
		require.NoError(t, err)
		require.NoError(t, to.Stable.Set([]byte(key), value))
	}
}

// checkWAL checks that both log stores give the same result.
func (s clusterFixture) checkWAL(t *testing.T) {
	dir := s.copyAsWAL(t)
	intact := mustInspect(t, s.dir)
	result := mustInspect(t, dir)
	assert.Empty(t, verdictOf(result))
	for i, n := range result.Nodes {
		was := intact.Nodes[i]
		assert.Equal(t, *was.Log, *n.Log, "log of %s", n.ID)
		assert.Equal(t, *was.Vote, *n.Vote, "vote of %s", n.ID)
		require.NotNil(t, n.State, "state of %s", n.ID)
		assert.Equal(t, was.State.Digest, n.State.Digest, "digest of %s", n.ID)
	}
	checkDamagedWAL(t, filepath.Join(dir, "n1"))
}

// checkDamagedWAL damages copies of a node's directory in several ways. Each must be reported as corrupt.
func checkDamagedWAL(t *testing.T, nodeDir string) {
	segment := filepath.Join(storage.WALDir, "00000001.seg")
	marker := filepath.Join(storage.WALDir, "mark")
	alterKey := func(b []byte) []byte { return bytes.Replace(b, []byte("orders/3"), []byte("orders/X"), 1) }
	cutInHalf := func(b []byte) []byte { return b[:len(b)/2] }
	erase := func([]byte) []byte { return nil }
	for name, c := range map[string]struct {
		file       string
		change     func([]byte) []byte
		wantBlamed string
	}{
		"corrupt entry":     {file: segment, change: alterKey, wantBlamed: segment},
		"truncated segment": {file: segment, change: cutInHalf, wantBlamed: segment},
		"empty marker":      {file: marker, change: erase, wantBlamed: "mark"},
	} {
		t.Run(name, func(t *testing.T) {
			corrupt := copyOf(t, nodeDir)
			editFile(t, filepath.Join(corrupt, c.file), c.change)
			result := mustInspect(t, corrupt)
			assert.Equal(t, Corrupt, verdictOf(result))
			want := Problem{Kind: Corrupt, Part: PartLog, File: c.wantBlamed, Message: "move the data directory aside"}
			expectProblem(t, result, want)
		})
	}
	t.Run("no log", func(t *testing.T) {
		corrupt := copyOf(t, nodeDir)
		remove(t, filepath.Join(corrupt, storage.WALDir))
		result := mustInspect(t, corrupt)
		assert.Equal(t, Corrupt, verdictOf(result))
		expectProblem(t, result, Problem{Kind: Corrupt, Part: PartLog, Message: "missing"})
	})
}
