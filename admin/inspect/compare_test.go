package inspect

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"math"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// Given several data directories, inspect replays their logs up to a common index, and compares the "digests" (hashes)
// of the resulting states. It must report nodes that have diverged, but not the differences that raft allows.
//
// s.dir holds the directories n1 to n3 of a stopped cluster, of which the tests change copies. s.tamper opens a node's
// log and snapshots for changes, and passes in the last log entry. verdictOf returns "" if there is no problem, and
// Corrupt for divergence too.

// The terms of the entry that withEntry adds, relative to the last entry of the log.
const (
	inSameTerm    = 0
	oneTermLater  = 1
	twoTermsLater = 2
)

// checkComparison is the subtest of TestCheck for several directories.
func (s clusterFixture) checkComparison(t *testing.T) {
	t.Run("missing directory", func(t *testing.T) {
		dir := copyOf(t, s.dir)
		remove(t, filepath.Join(dir, "n2"))
		result, err := Dirs(t.Context(), []string{filepath.Join(dir, "n1"), filepath.Join(dir, "n2"), filepath.Join(dir, "n3")})
		require.NoError(t, err)
		assert.Equal(t, Corrupt, verdictOf(result))
		expectProblem(t, result, Problem{Kind: Corrupt, Part: PartIdentity, File: "n2/identity.json", Message: "member n2 has no data"})
		assert.Len(t, result.Comparison.Digests, 2)
	})

	// n9 has formed a cluster of its own, and has no log yet. It is valid alone, but not together with n1.
	t.Run("different clusters", func(t *testing.T) {
		other := t.TempDir()
		foreign, err := peer.OpenIdentity(other, "n9")
		if err == nil {
			err = foreign.Join(peer.InitialMembership(peer.Table{{ID: "n9", Addr: "h:1", Incarnation: foreign.Incarnation}}), fsm.DefaultSettings())
		}
		require.NoError(t, err)
		result := mustInspect(t, other)
		if !result.OK || result.Nodes[0].Log != nil || result.Nodes[0].Vote != nil || result.Nodes[0].State != nil {
			t.Errorf("Dirs(node without a log) = %+v, want OK with no log, vote or state", result)
		}
		result = mustInspect(t, filepath.Join(s.dir, "n1"), other)
		assert.Equal(t, Corrupt, verdictOf(result))
		expectProblem(t, result, Problem{Kind: Diverged, Part: PartIdentity, Message: "different clusters"})
	})

	// Three logs end with an entry of the same index and term, but the first has another owner in it. With only
	// two logs, neither state is the most common, so both are reported.
	t.Run("diverged state", func(t *testing.T) {
		a := s.withEntry(t, inSameTerm, acquireBy("a"))
		b := s.withEntry(t, inSameTerm, acquireBy("b"))
		c := s.withEntry(t, inSameTerm, acquireBy("b"))
		result := mustInspect(t, a, b, c)
		assert.Equal(t, Corrupt, verdictOf(result))
		assert.Equal(t, fmt.Sprint([]string{a}), fmt.Sprint(result.Comparison.Diverged))
		expectProblem(t, result, Problem{Kind: Diverged, Part: PartState, Message: a + " at log entry"})
		result = mustInspect(t, a, b)
		assert.Len(t, result.Comparison.Diverged, 2)
	})

	// The last entries have different terms, which raft allows. The nodes are compared one entry earlier.
	t.Run("conflicting uncommitted entries", func(t *testing.T) {
		a := s.withEntry(t, oneTermLater, acquireBy("a"))
		b := s.withEntry(t, twoTermsLater, acquireBy("b"))
		result := mustInspect(t, a, b)
		assert.Empty(t, verdictOf(result))
		assert.Equal(t, result.Nodes[0].Log.LastIndex-1, result.Comparison.Index)
	})

	t.Run("lagging node", func(t *testing.T) { s.checkLaggingNode(t) })

	// n1 claims fewer starts than its peers have seen, as if its directory had been replaced by an older copy.
	t.Run("rolled-back directory", func(t *testing.T) {
		nodes := s.inspectAll(t)
		nodes[0].identity.StartCount = 0
		compareIdentities(nodes)
		expectProblem(t, Result{Problems: nodes[0].problems}, Problem{Kind: Diverged, Part: PartIdentity, Message: "an older copy"})
		assert.Empty(t, nodes[1].problems)
		assert.Empty(t, nodes[2].problems)
	})
}

// withEntry returns a copy of n1 with one more entry, whose term is raised by termDelta.
func (s clusterFixture) withEntry(t *testing.T, termDelta uint64, encode func(term uint64) []byte) string {
	t.Helper()
	dir := copyOf(t, filepath.Join(s.dir, "n1"))
	s.tamper(t, dir, func(stores *storage.Stores, last raft.Log) error {
		term := last.Term + termDelta
		return stores.Logs.StoreLog(&raft.Log{Index: last.Index + 1, Term: term, Type: raft.LogCommand, Data: encode(term)})
	})
	return dir
}

// acquireBy returns a function that encodes a log entry in which owner acquires a new key.
func acquireBy(owner string) func(term uint64) []byte {
	return func(term uint64) []byte {
		mutation := protocol.MutationOf(lease.AcquireRequest{Key: "another", Owner: owner, TTL: time.Minute})
		return fsm.EncodeBatch(fsm.Stamp{Term: term, Wall: time.Unix(1, 0)}, [][]byte{fsm.EncodeMutation(mutation)})
	}
}

// checkLaggingNode makes a node lag, by deleting its log after its newest snapshot. That must not count as a problem.
// It picks the node whose newest snapshot, Snapshots[0], has the lowest index.
func (s clusterFixture) checkLaggingNode(t *testing.T) {
	dir := copyOf(t, s.dir)
	intact := mustInspect(t, dir)
	shortest := slices.MinFunc(intact.Nodes, func(a, b NodeReport) int {
		return cmp.Compare(a.Snapshots[0].Index, b.Snapshots[0].Index)
	})
	index := shortest.Snapshots[0].Index

	// Another node can rebuild its state at that index only from a snapshot at or before it. That depends on when the
	// nodes happened to take their snapshots. If one cannot, the lagging node is left out of the comparison.
	compared := 3
	for _, n := range intact.Nodes {
		if n.Snapshots[0].Index != index && n.Snapshots[1].Index > index {
			compared = 2
		}
	}

	s.tamper(t, shortest.Dir, func(stores *storage.Stores, last raft.Log) error {
		return stores.Logs.DeleteRange(index+1, last.Index)
	})
	setProgress(t, shortest.Dir, shortest.ID, index)
	result := mustInspect(t, dir)
	assert.Empty(t, verdictOf(result))
	assert.Len(t, result.Comparison.Digests, compared)
	assert.Len(t, result.Comparison.NotCompared, 3-compared)
	if compared == 3 {
		assert.Equal(t, index, result.Comparison.Index)
	}
}

// inspectAll reads all nodes.
func (s clusterFixture) inspectAll(t *testing.T) []*dataDir {
	t.Helper()
	var nodes []*dataDir
	for k := range 3 {
		n, err := readDataDir(t.Context(), filepath.Join(s.dir, fmt.Sprintf("n%d", k+1)), t.TempDir())
		require.NoError(t, err)
		t.Cleanup(func() { assert.NoError(t, n.close()) })
		nodes = append(nodes, n)
	}
	return nodes
}

// checkSuperseded inspects a deposed leader that has installed its successor's snapshot, and stopped before its own
// uncommitted entries after that snapshot were replaced. Its log then seems to go back in term, but is healthy. With L
// as the last index of n1 and T as its term:
//
//	snapshot  up to L+1, in term T+1
//	log       only L+2, in term T
func (s clusterFixture) checkSuperseded(t *testing.T) {
	// Make the successor's snapshot by replaying a log that ends with entry L+1 of term T+1.
	successor, err := readDataDir(t.Context(), s.withEntry(t, oneTermLater, acquireBy("b")), t.TempDir())
	require.NoError(t, err)
	defer func() { require.NoError(t, successor.close()) }()
	r, err := successor.newReplay(math.MaxUint64)
	require.NoError(t, err)
	defer func() { require.NoError(t, r.close()) }()
	require.NoError(t, r.finish(t.Context()))
	snapshot, err := r.state.Snapshot()
	require.NoError(t, err)

	// Give n1 the entries L+1 and L+2 of term T. Then install the snapshot, and delete the log that it covers.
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
	// The second node has entry L+1 in term T. It differs from the snapshot, but was never committed.
	if result := mustInspect(t, dir, s.withEntry(t, inSameTerm, acquireBy("a"))); !result.OK {
		t.Errorf("an uncommitted entry contradicts another node's snapshot: %+v", result.Problems)
	}
	require.NoError(t, WriteBackup(t.Context(), dir, io.Discard))
}

// bootstrappedWith creates the directories of a bootstrapped cluster, without logs.
func bootstrappedWith(t *testing.T, ids ...string) (dirs []string) {
	t.Helper()
	var table peer.Table
	var identities []*peer.Identity
	for _, id := range ids {
		dir := t.TempDir()
		identity, err := peer.OpenIdentity(dir, id)
		require.NoError(t, err)
		dirs, identities = append(dirs, dir), append(identities, identity)
		table = append(table, peer.Member{ID: id, Addr: id + ":1", Incarnation: identity.Incarnation})
	}
	for _, identity := range identities {
		require.NoError(t, identity.Join(peer.InitialMembership(table), fsm.DefaultSettings()))
	}
	return dirs
}

// newDir creates the directory of a node that belongs to no cluster yet.
func newDir(t *testing.T, id string) string {
	t.Helper()
	dir := t.TempDir()
	_, err := peer.OpenIdentity(dir, id)
	require.NoError(t, err)
	return dir
}

// A wiped directory has a member's ID, but a new incarnation, which is the unique ID of the directory itself. That is
// one problem, however many peers remember the old incarnation.
func TestCheckDetectsWipedDirectory(t *testing.T) {
	dirs := bootstrappedWith(t, "n1", "n2", "n3")
	wiped := newDir(t, "n2")
	result := mustInspect(t, dirs[0], wiped)
	assert.Equal(t, Corrupt, verdictOf(result))
	expectProblem(t, result, Problem{
		Kind: Diverged, Part: PartIdentity, File: filepath.Join(wiped, peer.IdentityFile), Message: "reattach the original or, if it is lost, start the node and replace the member",
	})
	assert.Len(t, result.Problems, 1)
	result = mustInspect(t, wiped, dirs[0], dirs[2])
	assert.Equal(t, Corrupt, verdictOf(result))
	assert.Len(t, result.Problems, 1)
}

// Nodes that could not be compared must not appear to agree.
func TestCheckListsUncomparedNodes(t *testing.T) {
	dirs := bootstrappedWith(t, "n1", "n2")
	for _, paths := range [][]string{dirs, {newDir(t, "a"), newDir(t, "b")}, {dirs[0], newDir(t, "other")}} {
		result := mustInspect(t, paths...)
		if !result.OK || len(result.Comparison.Digests) > 0 || len(result.Comparison.NotCompared) != 2 {
			t.Errorf("Dirs() = %+v, want OK with 2 nodes not compared", result)
		}
	}
	if result := mustInspect(t, dirs[0]); !result.OK || result.Comparison != nil {
		t.Errorf("Dirs(one node) = %+v, want OK without a comparison", result)
	}
}
