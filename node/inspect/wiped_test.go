package inspect

import (
	"path/filepath"
	"testing"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
)

// bootstrappedWith creates the directories of a founded cluster without logs.
func bootstrappedWith(t *testing.T, ids ...string) (dirs []string) {
	t.Helper()
	var table peer.Table
	var identities []*peer.Identity
	for _, id := range ids {
		dir := t.TempDir()
		identity, err := peer.OpenIdentity(dir, id)
		if err != nil {
			t.Fatal(err)
		}
		dirs, identities = append(dirs, dir), append(identities, identity)
		table = append(table, peer.Member{ID: id, Addr: id + ":1", Incarnation: identity.Incarnation})
	}
	for _, identity := range identities {
		if err := identity.Join(peer.InitialMembership(table), fsm.DefaultSettings()); err != nil {
			t.Fatal(err)
		}
	}
	return dirs
}

func newDir(t *testing.T, id string) string {
	t.Helper()
	dir := t.TempDir()
	if _, err := peer.OpenIdentity(dir, id); err != nil {
		t.Fatal(err)
	}
	return dir
}

// TestCheckOfWipedDirectory holds that a new directory with the name of a member is
// recognized.
func TestCheckOfWipedDirectory(t *testing.T) {
	dirs := bootstrappedWith(t, "n1", "n2", "n3")
	wiped := newDir(t, "n2")
	result := checked(t, dirs[0], wiped)
	check(t, "found", verdictOf(result), Corrupt)
	expectProblem(t, result, Problem{
		Kind: Diverged, Part: PartIdentity, File: filepath.Join(wiped, peer.IdentityFile), Message: "reattach the original or, if it is lost, start the node and replace the member",
	})
	check(t, "problems", len(result.Problems), 1)
	result = checked(t, wiped, dirs[0], dirs[2])
	check(t, "found with two others", verdictOf(result), Corrupt)
	check(t, "problems with two others", len(result.Problems), 1)
}

// TestNothingToCompare holds that nodes that could not be compared are listed: their states
// are not known to be the same.
func TestNothingToCompare(t *testing.T) {
	dirs := bootstrappedWith(t, "n1", "n2")
	for _, paths := range [][]string{dirs, {newDir(t, "a"), newDir(t, "b")}, {dirs[0], newDir(t, "other")}} {
		result := checked(t, paths...)
		if !result.OK || len(result.Comparison.Digests) > 0 || len(result.Comparison.NotCompared) != 2 {
			t.Errorf("%+v", result)
		}
	}
	if result := checked(t, dirs[0]); !result.OK || result.Comparison != nil {
		t.Errorf("one alone: %+v", result)
	}
}
