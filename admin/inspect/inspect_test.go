package inspect

import (
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/gofrs/flock"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// mustInspect runs [Dirs], and checks that it modifies nothing and leaves no temporary files.
func mustInspect(t *testing.T, dirs ...string) Result {
	t.Helper()
	result, err := tryInspect(t, dirs...)
	require.NoError(t, err)
	return result
}

func tryInspect(t *testing.T, dirs ...string) (Result, error) {
	t.Helper()
	scratch := t.TempDir()
	t.Setenv("TMPDIR", scratch)
	var before []map[string]string
	for _, dir := range dirs {
		before = append(before, contents(t, dir))
	}

	var all []string
	for _, dir := range dirs {
		found, err := FindDirs(dir)
		require.NoError(t, err)
		all = append(all, found...)
	}

	result, err := Dirs(t.Context(), all)
	for i, dir := range dirs {
		after := contents(t, dir)
		for path, was := range before[i] {
			if after[path] != was {
				t.Errorf("%s was changed", path)
			}
		}
		if len(after) != len(before[i]) {
			t.Errorf("%s has %d files, want %d", dir, len(after), len(before[i]))
		}
	}
	if left, err := os.ReadDir(scratch); err != nil || len(left) > 0 {
		t.Errorf("temporary files = %v, %v; want none", left, err)
	}
	return result, err
}

// verdictOf returns what determines the exit code of "leasenode check": [Corrupt] for corruption or
// divergence, [Unsupported], or "" if there is no problem.
func verdictOf(result Result) string {
	switch {
	case result.HasCorruption():
		return Corrupt
	case !result.OK:
		return Unsupported
	default:
		return ""
	}
}

// editFile changes the content of a file.
func editFile(t *testing.T, path string, change func([]byte) []byte) {
	t.Helper()
	content, err := os.ReadFile(path)
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(path, change(content), 0o600))
}

// setProgress changes the applied index in a node's identity file.
func setProgress(t *testing.T, dir, id string, index uint64) {
	t.Helper()
	identity, err := peer.OpenIdentity(dir, id)
	require.NoError(t, err)
	identity.Progress = index
	require.NoError(t, identity.SetJoined())
}

func flipRandomBit(r *rand.Rand) func([]byte) []byte {
	return func(b []byte) []byte {
		b[r.IntN(len(b))] ^= 1 << r.IntN(8)
		return b
	}
}

// expectProblem checks that result has a problem that matches want.
func expectProblem(t *testing.T, result Result, want Problem) {
	t.Helper()
	for _, p := range result.Problems {
		sameKind := p.Kind == want.Kind && p.Part == want.Part
		if sameKind && strings.HasSuffix(p.File, want.File) && strings.Contains(p.Message, want.Message) {
			return
		}
	}
	t.Errorf("problems = %+v, want one matching %+v", result.Problems, want)
}

// The subtests inspect the data directories of one stopped cluster, or damaged copies of them. Each of its three nodes
// has two snapshots and a truncated log.
func TestCheck(t *testing.T) {
	s := stoppedCluster(t)
	t.Run("healthy cluster", func(t *testing.T) { s.checkHealthy(t) })
	t.Run("digest matches cluster", func(t *testing.T) { s.checkDigest(t) })
	t.Run("corruption", func(t *testing.T) { s.checkCorruption(t) })
	t.Run("bit flips", func(t *testing.T) { s.checkBits(t) })
	t.Run("content", func(t *testing.T) { s.checkContent(t) })
	t.Run("several nodes", func(t *testing.T) { s.checkComparison(t) })
	t.Run("backup with a corrupt identity", func(t *testing.T) {
		dir := copyOf(t, filepath.Join(s.dir, "n1"))
		require.NoError(t, os.WriteFile(filepath.Join(dir, peer.IdentityFile), []byte("{"), 0o600))
		if err := WriteBackup(t.Context(), dir, io.Discard); err == nil || !strings.Contains(err.Error(), "is corrupt") {
			t.Errorf("got %v, want the corruption to be reported", err)
		}
	})
	t.Run("log from an older copy", func(t *testing.T) {
		dir := copyOf(t, filepath.Join(s.dir, "n1"))
		setProgress(t, dir, "n1", mustInspect(t, dir).Nodes[0].Log.LastIndex+1)
		expectProblem(t, mustInspect(t, dir), Problem{Kind: Diverged, Part: PartLog, Message: "older copy"})
		require.NoError(t, WriteBackup(t.Context(), dir, io.Discard), "it may be the best directory left")
	})
	t.Run("superseded entries", func(t *testing.T) { s.checkSuperseded(t) })
	t.Run("in use", func(t *testing.T) { s.checkInUse(t) })
}

func (s clusterFixture) checkHealthy(t *testing.T) {
	result := mustInspect(t, s.dir)
	if !result.OK || len(result.Problems) > 0 || len(result.Nodes) != 3 {
		t.Fatalf("Dirs() = %+v, want 3 healthy nodes", result)
	}
	for k, n := range result.Nodes {
		assert.Equal(t, fmt.Sprintf("n%d", k+1), n.ID)
		assert.Equal(t, s.status.ClusterID, n.Identity.ClusterID, n.ID)
		assert.Equal(t, uint64(1), n.Identity.StartCount, n.ID)
		assert.Len(t, n.Identity.InitialMembers, 3, n.ID)
		assert.Len(t, n.Identity.SeenPeers, 2, n.ID)

		assert.GreaterOrEqual(t, n.Vote.Term, s.status.Term, n.ID)
		assert.True(t, n.Log.OK, n.ID)
		assert.GreaterOrEqual(t, n.Log.FirstIndex, uint64(2), n.ID)
		assert.Equal(t, n.Log.LastIndex, n.Log.VerifiedIndex, n.ID)

		require.Len(t, n.Snapshots, 2, n.ID)
		assert.True(t, n.Snapshots[0].Usable, n.ID)
		assert.Greater(t, n.Snapshots[0].Index, n.Snapshots[1].Index, n.ID)
		assert.NotZero(t, n.Snapshots[0].Bytes, n.ID)

		st := n.State
		require.NotNil(t, st, n.ID)
		assert.True(t, st.Complete, n.ID)
		assert.Equal(t, uint64(len(s.keys)), st.Keys, n.ID)
		assert.Equal(t, uint64(len(s.held)), st.Held, n.ID)
		assert.GreaterOrEqual(t, st.HighestEpoch, uint64(2), n.ID)
		assert.Equal(t, n.Log.LastIndex, st.AppliedIndex, n.ID)
		assert.Equal(t, n.Snapshots[0].Index, st.SnapshotIndex, n.ID)
	}

	c := result.Comparison
	require.NotNil(t, c)
	assert.Len(t, c.Digests, 3)
	assert.Empty(t, c.Diverged)
	assert.GreaterOrEqual(t, c.Index, s.status.DigestIndex)
	assert.NotEmpty(t, c.Digests["n1"])
	assert.Equal(t, c.Digests["n1"], c.Digests["n3"])
}

// checkDigest rebuilds a node's state from a snapshot and the log. The "digest", a hash of that state, must equal the
// digest that the running node reported.
func (s clusterFixture) checkDigest(t *testing.T) {
	n, err := readDataDir(t.Context(), filepath.Join(s.dir, "n1"), t.TempDir())
	require.NoError(t, err)
	defer func() { assert.NoError(t, n.close()) }()
	// The first limit makes the replay start from the newer snapshot, and the second from the older.
	for _, limit := range []uint64{s.status.DigestIndex, n.stored.Snapshots[1].Index} {
		r, err := n.newReplay(limit)
		require.NoError(t, err)
		require.NoError(t, r.computeDigest(t.Context(), s.status.DigestIndex))
		assert.Equal(t, s.status.Digests["n1"], n.digest)
		assert.Equal(t, s.status.DigestIndex, n.digestIndex)
		assert.NoError(t, r.close())
	}

	// raft does not pass no-ops to the state machine. So a no-op must advance the index, but leave the digest
	// unchanged.
	dir := copyOf(t, n.report.Dir)
	s.tamper(t, dir, func(stores *storage.Stores, last raft.Log) error {
		return stores.Logs.StoreLog(&raft.Log{Index: last.Index + 1, Term: last.Term, Type: raft.LogNoop})
	})
	before := mustInspect(t, n.report.Dir)
	after := mustInspect(t, dir)
	assert.Equal(t, before.Nodes[0].State.AppliedIndex+1, after.Nodes[0].State.AppliedIndex)
	assert.Equal(t, before.Nodes[0].State.Digest, after.Nodes[0].State.Digest)
}

func (s clusterFixture) checkInUse(t *testing.T) {
	lock := flock.New(filepath.Join(s.dir, "n2", "lock"))
	if taken, err := lock.TryLock(); err != nil || !taken {
		t.Fatalf("TryLock() = %t, %v; want true", taken, err)
	}
	if _, err := tryInspect(t, s.dir); err == nil || !strings.Contains(err.Error(), "a node is running in "+filepath.Join(s.dir, "n2")) {
		t.Errorf("Dirs() = %v, want an error that n2 is running", err)
	}
	// The locks on the other directories must be released.
	first := flock.New(filepath.Join(s.dir, "n1", "lock"))
	taken, err := first.TryLock()
	if err != nil || !taken {
		t.Errorf("TryLock() = %t, %v; want true", taken, err)
	}
	assert.NoError(t, errors.Join(lock.Close(), first.Close()))
}

func TestBackupSuggestsAnotherDirectoryOnlyForCorruption(t *testing.T) {
	const advice = "use another node's directory"
	corrupt := dataDir{problems: []Problem{{Kind: Corrupt}}}
	assert.ErrorContains(t, corrupt.unusable(), advice)
	newer := dataDir{problems: []Problem{{Kind: Unsupported}}}
	assert.NotContains(t, newer.unusable().Error(), advice)
}
