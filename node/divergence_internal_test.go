package node

import (
	"errors"
	"strconv"
	"strings"
	"testing"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/rpc/peerpb"
)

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
		var ids []string
		var states []*peerpb.StateResponse
		for i, sum := range []byte(c.learner + c.voters) {
			digest := &peerpb.Digest{Index: 64, Sum: []byte{sum}}
			if sum == '-' {
				digest.Index = uint64(i + 1)
			}
			ids = append(ids, strconv.Itoa(i))
			states = append(states, &peerpb.StateResponse{Id: ids[i], Digests: []*peerpb.Digest{digest}})
		}
		var log strings.Builder
		checker := digestChecker{own: "0", logger: hclog.New(&hclog.LoggerOptions{Output: &log})}
		for round := 1; round <= tieRounds; round++ {
			err := checker.check(ids[len(c.learner):], states)
			_, stops := errors.AsType[*DivergedError](err)
			if stops != c.stops || (log.Len() > 0) != (c.tie && round == tieRounds) {
				t.Errorf("%s, round %d: error %v, log %q, want diverged = %v, tie logged in the last round = %v", c.name, round, err, log.String(), c.stops, c.tie)
			}
		}
	}
}

func TestDigestTieNeedsQuorumToResolve(t *testing.T) {
	checker := digestChecker{own: "0", logger: hclog.NewNullLogger()}
	for _, round := range []struct {
		name    string
		digests [3]string // for each voter, one letter per index from 1, or "-" for none
		tiedAt  uint64
	}{
		{"one against one", [3]string{"aa", "ab", ""}, 2},
		{"the dissenter does not respond", [3]string{"aa", "", ""}, 2},
		{"a quorum agrees before the tie", [3]string{"aa", "", "a"}, 2},
		{"a quorum agrees at the tie", [3]string{"aa", "ab", "aa"}, 0},
		{"another tie", [3]string{"aaa", "abb", "aa"}, 3},
		{"a quorum agrees after the tie", [3]string{"aaaa", "abbb", "---a"}, 0},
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
		if err := checker.check([]string{"0", "1", "2"}, states); err != nil || checker.tiedAt != round.tiedAt {
			t.Fatalf("%s: tied at %d, want %d; error %v", round.name, checker.tiedAt, round.tiedAt, err)
		}
	}
}
