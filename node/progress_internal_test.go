package node

import (
	"testing"
)

// Once per "round", a node compares its applied index with the highest index that it knows to be committed. It is
// "stalled" when it has been behind, and has applied nothing, for five rounds in a row.
func TestStallDetector(t *testing.T) {
	// Each string has one character for each round: the applied index, the committed index that the peers report, and
	// "S" if the node is stalled afterward.
	for _, c := range []struct{ name, applied, committed, want string }{
		{"idle", "1111111111", "1111111111", ".........."},
		{"stuck", "1111111111", "2222222222", "....SSSSSS"},
		{"stuck before the first entry", "000000", "111111", "....SS"},
		{"slow", "111122223333", "999999999999", "............"},
		{"idle time does not count", "1111111111", "1111122222", ".........S"},
		{"the peers stop responding", "111111", "200000", "....SS"},
		{"recovers and stalls again", "1111122222", "9999999999", "....S....S"},
	} {
		var applied uint64
		d := progress{applied: func() uint64 { return applied }}
		for i, want := range c.want {
			applied = uint64(c.applied[i] - '0')
			d.check(uint64(c.committed[i] - '0'))
			if d.stalled() != (want == 'S') {
				t.Errorf("%s, round %d: stalled = %v, want the pattern %s", c.name, i+1, d.stalled(), c.want)
			}
		}
		applied++
		if d.stalled() {
			t.Errorf("%s: still stalled after applying an entry", c.name)
		}
	}
}

// The cluster commits 50,000 entries per round, and the node follows a fixed number of rounds behind. It is
// "lagging" only if that number exceeds lagRounds, no matter how many entries it is behind.
func TestLagIsMeasuredInTimeAndNotInLoad(t *testing.T) {
	const perRound = 50_000
	for behind, want := range map[uint64]bool{0: false, lagRounds - 1: false, lagRounds + 1: true} {
		var applied uint64
		d := progress{applied: func() uint64 { return applied }}
		for range 2 * lagRounds {
			applied += perRound
			d.check(applied + behind*perRound)
		}
		if d.lagging.Load() != want || d.stalled() {
			t.Errorf("%d rounds behind: lagging %v, stalled %v, want %v and false", behind, d.lagging.Load(), d.stalled(), want)
		}
	}
}
