package peer

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/test/memdir"
)

// A member has seen start 3 at a progress of 30. The node then starts any number of times, and gets further in each.
// Only the progress with which start 4 began shows whether it runs on a copy.
func TestRollbackIsDetectedAfterAnyNumberOfStarts(t *testing.T) {
	for _, starts := range []int{1, 2, 3, maxResumed - 1, maxResumed} {
		for _, resumed := range []uint64{20, 29, 30, 31} {
			var i Identity
			for range 3 {
				i.recordStart()
				i.Progress += 10
			}
			seen := LastStart{StartCount: i.StartCount, ProcessNonce: i.ProcessNonce, Progress: i.Progress}
			i.Progress = resumed
			for range starts {
				i.recordStart()
				i.Progress += 100
			}
			require.Equal(t, resumed < 30, i.RollbackEvidence(seen) != "", "%d starts from index %d", starts, resumed)
		}
	}
}

func TestLogMustReachTheProgressExactly(t *testing.T) {
	for _, applied := range []uint64{1, 2, 1 << 32, 1<<53 + 1} {
		i := Identity{Progress: applied}
		for _, end := range []uint64{0, applied - 1, applied, applied + 1} {
			require.Equal(t, end < applied, i.ShortLogEvidence(end) != "", "applied %d, log ends at %d", applied, end)
		}
	}
}

// A witness may miss any number of starts, and get a delayed handshake of an older one. It then crashes.
func TestLatestStartOfAPeerOutlastsARestart(t *testing.T) {
	dir := memdir.New(t)
	var seen []uint64
	for _, count := range []uint64{1, 2, 5, 4, 1, 6, 1 << 32, 7} {
		identity, err := OpenIdentity(dir, "n1")
		require.NoError(t, err)
		require.NoError(t, identity.setLastStart("n2", LastStart{StartCount: count, ProcessNonce: identity.ProcessNonce}))
		seen = append(seen, count)
		identity, err = ReadIdentity(dir)
		require.NoError(t, err)
		require.Equal(t, slices.Max(seen), identity.lastStart("n2").StartCount, "after the starts %v", seen)
	}
}

// An operator may have moved a file or the whole directory to another volume, and left a link.
func TestEvidenceCountsBehindALink(t *testing.T) {
	link := func(target, path string) string {
		require.NoError(t, os.Symlink(target, path))
		return path
	}
	file := filepath.Join(memdir.New(t), "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))

	dir := memdir.New(t)
	link(file, filepath.Join(dir, storage.LogFile))
	_, err := OpenIdentity(dir, "n1")
	require.ErrorAs(t, err, new(*storage.CorruptError), "a log without an identity")

	dir = link(memdir.New(t), filepath.Join(memdir.New(t), "data"))
	identity, err := OpenIdentity(dir, "n1")
	require.NoError(t, err)
	require.NoError(t, identity.recordWitness("n2"))
	link(file, identity.WitnessFile("n3"))
	moved := filepath.Join(memdir.New(t), "moved")
	require.NoError(t, os.Rename(identity.path, moved))
	link(moved, identity.path)
	for start := range uint64(2) {
		identity, err = OpenIdentity(dir, "n1")
		require.NoError(t, err)
		require.Equal(t, 2+start, identity.StartCount)
		require.Equal(t, []string{"n2", "n3"}, identity.Witnesses())
	}
}

// A starting node hears the members one by one. Any of them may know of a rollback, or of entries that it lacks.
func TestStartHearsAQuorumOfAnySize(t *testing.T) {
	for voters := 1; voters <= 7; voters++ {
		table := Table{{ID: "learner", Learner: true}}
		for i := range voters {
			table = append(table, Member{ID: fmt.Sprint("n", i)})
		}
		p := &Port{members: InitialMembership(table), peers: map[string]Handshake{"learner": {Committed: 5}}}
		p.cfg.Identity = &Identity{ID: "n0"}
		highest := uint64(5)
		for heard := 1; heard <= voters; heard++ {
			require.Equal(t, 2*heard > voters, p.reachedQuorum(), "%d of %d voters", heard, voters)
			require.Equal(t, highest, p.Committed())
			committed := uint64(heard * 3 % 10)
			p.peers[fmt.Sprint("n", heard)], highest = Handshake{Committed: committed}, max(highest, committed)
		}
	}
}

func TestMemberIsIdentifiedExactly(t *testing.T) {
	m := InitialMembership(Table{{ID: "n1", Incarnation: "ABCD"}})
	require.True(t, m.Has("n1", "ABCD"))
	for _, incarnation := range []string{"", "ABC", "BCD", "ABCDE", "abcd"} {
		require.False(t, m.Has("n1", incarnation), incarnation)
		require.NotEqual(t, "n1", m.ServerID("n1", incarnation), incarnation)
	}
	for _, name := range []string{"", "n", "n10", "N1"} {
		require.False(t, m.Has(name, "ABCD"), name)
	}
}
