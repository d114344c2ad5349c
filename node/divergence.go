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

// All nodes apply the same log, so they must have the same digest at the same index. A bug or faulty hardware can
// break that. Every second, monitorLoop collects the recent digests of the voters, and passes them to
// digestChecker.check. With three voters, there are these outcomes:
//
//	This node  The others      Outcome
//	a          a, b            A quorum confirms this node, which continues.
//	a          b, b            A quorum contradicts this node. It has diverged, and stops.
//	a          b, no response  A "tie": it is not known who is right.
//
// During a tie, monitorLoop keeps this node from proposing changes to leases.

// tieRounds is the number of consecutive checks after which a tie is logged, and then logged again. A shorter tie
// may only mean that the deciding voter has not reached the index yet.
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

// digestChecker compares the state of this node, which may be a voter or a learner, with that of the voters.
type digestChecker struct {
	own    string // this node's ID
	logger hclog.Logger
	// tiedAt is the log index of an unresolved tie, or 0 if there is none. A tie does not end just because the
	// voter that disagreed stops responding, since that voter may be right. It ends when a quorum confirms this
	// node at that index or a later one.
	tiedAt      uint64
	tiedDigests map[string]string // the digests at tiedAt, by node
	tiedChecks  int               // consecutive checks that ended with a tie
}

// check compares the digests in states, from the oldest index to the newest. It returns a [*DivergedError] if a
// quorum of the voters agrees on another digest than this node's. Otherwise, it records whether there is a tie.
func (c *digestChecker) check(voters []string, states []*peerpb.StateResponse) error {
	byIndex := digestsByIndex(states)
	for _, index := range slices.Sorted(maps.Keys(byIndex)) {
		ownDigest, known := byIndex[index][c.own]
		if !known {
			continue
		}
		agreeing, opposing := countVotes(ownDigest, voters, byIndex[index])
		quorum := len(voters)/2 + 1
		switch {
		case opposing >= quorum:
			return &DivergedError{Index: index, Digests: byIndex[index], Own: c.own}
		case agreeing >= quorum && index >= c.tiedAt:
			c.tiedAt = 0
			c.tiedDigests = nil
		case opposing > 0 && c.tiedAt == 0:
			c.tiedAt = index
			c.tiedDigests = byIndex[index]
		}
	}
	if c.tiedAt == 0 {
		c.tiedChecks = 0
		return nil
	}
	c.tiedChecks++
	if c.tiedChecks%tieRounds == 0 {
		c.logger.Error("nodes have diverged and no quorum agrees on the state, "+
			"so this node rejects mutations while it leads; "+
			`start the voters that are down, or, if all are up, `+
			`stop them and compare their directories with "leasenode check"`,
			"index", c.tiedAt, "digests", formatDigests(c.tiedDigests))
	}
	return nil
}

// countVotes returns how many voters have the digest own, and how many have the most common other one.
func countVotes(own string, voters []string, digests map[string]string) (agreeing, opposing int) {
	votes := map[string]int{}
	for _, id := range voters {
		if sum, known := digests[id]; known {
			votes[sum]++
			if sum != own {
				opposing = max(opposing, votes[sum])
			}
		}
	}
	return votes[own], opposing
}

// digestsByIndex returns the digests in hex, by log index and node.
func digestsByIndex(states []*peerpb.StateResponse) map[uint64]map[string]string {
	byIndex := map[uint64]map[string]string{}
	for _, state := range states {
		for _, digest := range state.GetDigests() {
			if byIndex[digest.GetIndex()] == nil {
				byIndex[digest.GetIndex()] = map[string]string{}
			}
			byIndex[digest.GetIndex()][state.GetId()] = hex.EncodeToString(digest.GetSum())
		}
	}
	return byIndex
}
