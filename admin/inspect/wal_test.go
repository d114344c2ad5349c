package inspect

import (
	"bytes"
	"errors"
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
		require.NoError(t, errors.Join(copyStores(to, from), from.Close(), to.Close()))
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

// copyStores copies a log and a vote.
func copyStores(to, from *storage.Stores) error {
	first, err1 := from.Logs.FirstIndex()
	last, err2 := from.Logs.LastIndex()
	if err := errors.Join(err1, err2); err != nil {
		return err
	}
	for i := first; i <= last; i++ {
		var log raft.Log
		if err := errors.Join(from.Logs.GetLog(i, &log), to.Logs.StoreLog(&log)); err != nil {
			return err
		}
	}
	for _, key := range []string{"CurrentTerm", "LastVoteTerm", "LastVoteCand"} {
		value, err := from.Stable.Get([]byte(key))
		if err != nil && err.Error() == "not found" {
			continue // it has not voted
		}
		if err := errors.Join(err, to.Stable.Set([]byte(key), value)); err != nil {
			return err
		}
	}
	return nil
}

// checkWAL checks that both log stores give the same result.
func (s clusterFixture) checkWAL(t *testing.T) {
	dir := s.copyAsWAL(t)
	intact := mustInspect(t, s.dir)
	result := mustInspect(t, dir)
	assert.Empty(t, verdictOf(result))
	for i, n := range result.Nodes {
		was := intact.Nodes[i]
		if *n.Log != *was.Log || *n.Vote != *was.Vote || n.State == nil || n.State.Digest != was.State.Digest {
			t.Errorf("%s: got %+v, %+v, %+v; want %+v, %+v, %+v", n.ID, n.Log, n.Vote, n.State, was.Log, was.Vote, was.State)
		}
	}
	segment := filepath.Join(storage.WALDir, "00000001.seg")
	for name, c := range map[string]struct {
		file   string
		change func([]byte) []byte
		want   Problem
	}{
		"corrupt entry":     {segment, func(b []byte) []byte { return bytes.Replace(b, []byte("orders/3"), []byte("orders/X"), 1) }, Problem{Kind: Corrupt, Part: PartLog, File: segment, Message: "move the data directory aside"}},
		"truncated segment": {segment, func(b []byte) []byte { return b[:len(b)/2] }, Problem{Kind: Corrupt, Part: PartLog, File: segment, Message: "move the data directory aside"}},
		"empty marker":      {filepath.Join(storage.WALDir, "mark"), func([]byte) []byte { return nil }, Problem{Kind: Corrupt, Part: PartLog, File: "mark", Message: "move the data directory aside"}},
	} {
		t.Run(name, func(t *testing.T) {
			corrupt := copyOf(t, filepath.Join(dir, "n1"))
			editFile(t, filepath.Join(corrupt, c.file), c.change)
			result := mustInspect(t, corrupt)
			assert.Equal(t, Corrupt, verdictOf(result))
			expectProblem(t, result, c.want)
		})
	}
	t.Run("no log", func(t *testing.T) {
		corrupt := copyOf(t, filepath.Join(dir, "n1"))
		remove(t, filepath.Join(corrupt, storage.WALDir))
		result := mustInspect(t, corrupt)
		assert.Equal(t, Corrupt, verdictOf(result))
		expectProblem(t, result, Problem{Kind: Corrupt, Part: PartLog, Message: "missing"})
	})
}
