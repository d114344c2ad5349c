package node

import (
	"bytes"
	"context"
	"encoding/hex"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/api/peerpb"
)

// digestCheckInterval is how often a node compares its state's digest with the others'.
const digestCheckInterval = time.Second

// DivergedError says that this node's state differs from that of the others at the
// same log index. Such a node must not go on: what it grants could differ too.
type DivergedError struct {
	Index uint64
	// Digests are by node, in hex.
	Digests map[string]string
	// Own is this node's id.
	Own string
}

func (e *DivergedError) Error() string {
	var parts []string
	for _, id := range slices.Sorted(maps.Keys(e.Digests)) {
		parts = append(parts, id+"="+e.Digests[id])
	}
	return fmt.Sprintf("the state of node %q differs from that of a majority at index %d (%s): the node stops, because it could grant a key twice; keep its directory for examination, and restart it once the cause is known", e.Own, e.Index, strings.Join(parts, " "))
}

// digestCheckLoop compares digests until ctx ends, and returns the first divergence.
func digestCheckLoop(ctx context.Context, n api.Node, metrics *metrics) error {
	ticker := time.NewTicker(digestCheckInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return nil
		case <-ticker.C:
		}
		var compared []api.Member
		voters, learner := 0, false
		for _, m := range n.Backend().Members() {
			switch {
			case m.Role == api.RoleVoter:
				compared = append(compared, m)
				voters++
			case m.ID == n.ID:
				compared = append(compared, m)
				learner = true
			}
		}
		metrics.expect(n.ID, compared)
		compare := checkVoter
		if learner {
			compare = checkLearner
		}
		if err := compare(n.ID, voters, n.CollectStatus(ctx, compared)); err != nil {
			return err
		}
	}
}

// checkLearner returns a [*DivergedError] if own, which has no say in what is right, differs
// from a majority of the voters. The other states are theirs.
func checkLearner(own string, voters int, states []*peerpb.StateResponse) error {
	for index, digests := range digestsByIndex(states) {
		counts := map[string]int{}
		for id, sum := range digests {
			if id != own {
				counts[string(sum)]++
			}
		}
		for sum, count := range counts {
			if digests[own] != nil && count > voters/2 && sum != string(digests[own]) {
				return diverged(own, index, digests)
			}
		}
	}
	return nil
}

// digestsByIndex returns the digests by log index and node.
func digestsByIndex(states []*peerpb.StateResponse) map[uint64]map[string][]byte {
	at := map[uint64]map[string][]byte{}
	for _, state := range states {
		for _, digest := range state.GetDigests() {
			if at[digest.GetIndex()] == nil {
				at[digest.GetIndex()] = map[string][]byte{}
			}
			at[digest.GetIndex()][state.GetId()] = digest.GetSum()
		}
	}
	return at
}

// checkVoter returns a [*DivergedError] if own has to stop. It looks at each log index of
// which own and enough others to make a majority have told a digest: there, own's
// digest must be the one that most have, and one that a majority can still have.
func checkVoter(own string, voters int, states []*peerpb.StateResponse) error {
	at := digestsByIndex(states)
	majority := voters/2 + 1
	for _, index := range slices.Sorted(maps.Keys(at)) {
		digests := at[index]
		if digests[own] == nil || len(digests) < majority {
			continue
		}
		with, against := 0, map[string]int{}
		for _, sum := range digests {
			if bytes.Equal(sum, digests[own]) {
				with++
			} else {
				against[string(sum)]++
			}
		}
		rival := 0
		for _, count := range against {
			rival = max(rival, count)
		}
		if unknown := voters - len(digests); with <= rival || with+unknown < majority {
			return diverged(own, index, digests)
		}
	}
	return nil
}

func diverged(own string, index uint64, digests map[string][]byte) error {
	e := &DivergedError{Index: index, Digests: map[string]string{}, Own: own}
	for id, sum := range digests {
		e.Digests[id] = hex.EncodeToString(sum)
	}
	return e
}
