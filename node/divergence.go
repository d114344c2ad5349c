package node

import (
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/rpc/peerpb"
)

// tieRounds is the number of consecutive checks after which a tie is logged, and logged again. A tie
// is a mismatch of state digests in which neither side has a quorum. A shorter one only means that a
// voter has not applied the entry yet.
const tieRounds = 5

// DivergedError reports that a quorum of the voters agrees on a state other than this node's at the
// same log index. The node must stop, because it could grant a key twice.
type DivergedError struct {
	Index uint64
	// Digests are by node, in hex.
	Digests map[string]string
	// Own is this node's id.
	Own string
}

func (e *DivergedError) Error() string {
	return fmt.Sprintf("the state of node %q has diverged from that of a quorum at index %d (%s): "+
		"the node stops, because it could grant a key twice; "+
		`restart it once, which rebuilds its state file; `+
		`if it diverges again, move its data directory aside for examination, start the node with an empty one, `+
		`and run "leasenode member replace %s"`,
		e.Own, e.Index, formatDigests(e.Digests), e.Own)
}

func formatDigests(digests map[string]string) string {
	var pairs []string
	for _, id := range slices.Sorted(maps.Keys(digests)) {
		pairs = append(pairs, id+"="+digests[id])
	}
	return strings.Join(pairs, " ")
}

// digestChecker compares the state of the node own, a voter or a learner, with that of the voters.
type digestChecker struct {
	own    string
	logger hclog.Logger
	// tiedAt is the index of an unresolved tie, or 0, and tied has the digests there. Only a quorum
	// that agrees with this node at that index or a later one resolves it: the dissenting voter may be
	// correct even if it no longer responds.
	tiedAt uint64
	tied   map[string]string
	ties   int // consecutive checks that ended with a tie
}

// check returns a [*DivergedError] if a quorum of the voters agrees against this node at any index.
// A mismatch without a quorum is a tie, and sets tiedAt: this node may be the correct one, even
// if all voters have responded.
func (c *digestChecker) check(voters []string, states []*peerpb.StateResponse) error {
	at := digestsByIndex(states)
	for _, index := range slices.Sorted(maps.Keys(at)) {
		own, known := at[index][c.own]
		if !known {
			continue
		}
		with, against := countVotes(own, voters, at[index])
		quorum := len(voters)/2 + 1
		switch {
		case against >= quorum:
			return &DivergedError{Index: index, Digests: at[index], Own: c.own}
		case with >= quorum && index >= c.tiedAt:
			c.tiedAt = 0
			c.tied = nil
		case against > 0 && c.tiedAt == 0:
			c.tiedAt = index
			c.tied = at[index]
		}
	}
	if c.tiedAt == 0 {
		c.ties = 0
		return nil
	}
	c.ties++
	if c.ties%tieRounds == 0 {
		c.logger.Error("nodes have diverged and no quorum agrees on the state, "+
			"so this node rejects mutations while it leads; "+
			`start the voters that are down, or, if all are up, `+
			`stop them and compare their directories with "leasenode check"`,
			"index", c.tiedAt, "digests", formatDigests(c.tied))
	}
	return nil
}

// countVotes returns how many voters have the digest own, and how many have the most common other one.
func countVotes(own string, voters []string, digests map[string]string) (with, against int) {
	votes := map[string]int{}
	for _, id := range voters {
		if sum, known := digests[id]; known {
			votes[sum]++
			if sum != own {
				against = max(against, votes[sum])
			}
		}
	}
	return votes[own], against
}

// digestsByIndex returns the digests in hex, by log index and node.
func digestsByIndex(states []*peerpb.StateResponse) map[uint64]map[string]string {
	at := map[uint64]map[string]string{}
	for _, state := range states {
		for _, digest := range state.GetDigests() {
			if at[digest.GetIndex()] == nil {
				at[digest.GetIndex()] = map[string]string{}
			}
			at[digest.GetIndex()][state.GetId()] = hex.EncodeToString(digest.GetSum())
		}
	}
	return at
}
