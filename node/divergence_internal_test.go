package node

import (
	"errors"
	"strconv"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/rpc/peerpb"
)

// Nodes compare digests of their state at the same log index. A node stops if a quorum of voters agrees on a digest
// other than its own: in "baa", the first voter has digest b, and is outvoted. A disagreement that no quorum decides
// is a tie, which is logged when it has lasted for tieRounds checks.
func TestDigestChecker(t *testing.T) {
	for _, c := range []struct {
		name string
		// One letter for the digest of each node, or "-" if it has one only at another index. The
		// learner checks if there is one, otherwise the first voter.
		learner, voters string
		stops, tie      bool
	}{
		{name: "all agree", voters: "aaa"},
		{name: "another has diverged", voters: "aab"},
		{name: "a quorum is against it", voters: "baa", stops: true},
		{name: "all differ", voters: "abc", tie: true},
		{name: "one against one", voters: "ab-", tie: true},
		{name: "two voters", voters: "ab", tie: true},
		{name: "no index in common", voters: "a--"},
		{name: "it has no digest at the index", voters: "-aa"},
		{name: "two of five are against it", voters: "baa--", tie: true},
		{name: "three of five are against it", voters: "bbaaa", stops: true},
		{name: "two against two", voters: "aabb-", tie: true},
		{name: "no quorum is possible", voters: "aabcd", tie: true},
		{name: "alone", voters: "a"},
		{name: "a learner agrees", learner: "a", voters: "aaa"},
		{name: "a quorum is against a learner", learner: "b", voters: "aa-", stops: true},
		{name: "a learner has no vote", learner: "a", voters: "ab-", tie: true},
	} {
		ids, states := nodesWithDigests(c.learner + c.voters)
		voters := ids[len(c.learner):]
		var log strings.Builder
		checker := digestChecker{own: "0", logger: hclog.New(&hclog.LoggerOptions{Output: &log})}
		for round := 1; round <= tieRounds; round++ {
			err := checker.check(voters, states)
			_, stops := errors.AsType[*DivergedError](err)
			assert.Equal(t, c.stops, stops, "%s, round %d: check() = %v", c.name, round, err)
			wantLog := c.tie && round == tieRounds
			assert.Equal(t, wantLog, log.Len() > 0, "%s, round %d: log = %q", c.name, round, log.String())
		}
	}
}

// nodesWithDigests returns the nodes "0", "1" and so on, one for each letter of sums.
func nodesWithDigests(sums string) (ids []string, states []*peerpb.StateResponse) {
	const commonIndex = 64
	for i, sum := range []byte(sums) {
		digest := &peerpb.Digest{Index: commonIndex, Sum: []byte{sum}}
		if sum == '-' {
			digest.Index = uint64(i + 1) // no other node has this index
		}
		ids = append(ids, strconv.Itoa(i))
		states = append(states, &peerpb.StateResponse{Id: ids[i], Digests: []*peerpb.Digest{digest}})
	}
	return ids, states
}

// One checker sees these rounds in order. In the first, {"aa", "ab", ""}, two voters agree at index 1 and differ at
// index 2, and the third has no digest. The tie lasts until a quorum agrees at that index or a later one.
func TestDigestTieNeedsQuorumToResolve(t *testing.T) {
	checker := digestChecker{own: "0", logger: hclog.NewNullLogger()}
	for _, round := range []struct {
		name    string
		digests [3]string // for each voter, one letter per index from 1, or "-" for none
		tiedAt  uint64    // the index of the tie, or 0 for none
	}{
		{name: "one against one", digests: [3]string{"aa", "ab", ""}, tiedAt: 2},
		{name: "the dissenter does not respond", digests: [3]string{"aa", "", ""}, tiedAt: 2},
		{name: "a quorum agrees before the tie", digests: [3]string{"aa", "", "a"}, tiedAt: 2},
		{name: "a quorum agrees at the tie", digests: [3]string{"aa", "ab", "aa"}, tiedAt: 0},
		{name: "another tie", digests: [3]string{"aaa", "abb", "aa"}, tiedAt: 3},
		{name: "a quorum agrees after the tie", digests: [3]string{"aaaa", "abbb", "---a"}, tiedAt: 0},
	} {
		var states []*peerpb.StateResponse
		for id, sums := range round.digests {
			state := &peerpb.StateResponse{Id: strconv.Itoa(id)}
			for i, sum := range []byte(sums) {
				if sum != '-' {
					state.Digests = append(state.Digests, &peerpb.Digest{Index: uint64(i + 1), Sum: []byte{sum}})
				}
			}
			states = append(states, state)
		}
		require.NoError(t, checker.check([]string{"0", "1", "2"}, states), round.name)
		require.Equal(t, round.tiedAt, checker.tiedAt, round.name)
	}
}
