package inspect

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
)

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

func newDir(t *testing.T, id string) string {
	t.Helper()
	dir := t.TempDir()
	_, err := peer.OpenIdentity(dir, id)
	require.NoError(t, err)
	return dir
}

// A wiped directory has a member's ID, but a new incarnation.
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
