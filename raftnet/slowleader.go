package raftnet

import (
	"cmp"
	"maps"
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/consensus/peer"
)

// This file moves the leadership away from a node with a slow disk, because every commit waits for the
// leader's write. The leader compares its disk with each voter's, and adds up the time for which the voter
// was clearly healthier. That time is the voter's advantage. When it is large enough, the voter takes over.
//
// For example, the leader's writes take 20 ms, and a voter's 1 ms. Each check adds 200 ms to the voter's
// advantage. With the default MinSilence of 300 ms, the voter takes over when that has reached 3 s.

const (
	// slowLeaderPoll is the time between two checks.
	slowLeaderPoll = 200 * time.Millisecond
	// advantageSilences is the advantage that a transfer needs, in multiples of Tuning.MinSilence.
	advantageSilences = 10
	// advantageWrites is how many writes the leader must have completed during that time.
	advantageWrites = 2
	// transferBackoff is the minimum time between transfers by one node. It limits flapping if leadership itself causes
	// the slowness. A failed transfer excludes only its target for that long.
	transferBackoff = 30 * time.Second
)

// advantage records for how long a voter has been clearly healthier than this leader.
type advantage struct {
	total         time.Duration
	writesAtStart int    // how many writes the leader had completed
	indexAtStart  uint64 // the leader's last index
}

// slowLeaderLoop transfers the leadership while this node's disk is slow and a voter's is not. A leader
// that is too stalled for that is deposed by its followers: see package failover.
//
// It calls checkPriorities in each round, so that priorities need no timer of their own.
func (t *leaderTransfer) slowLeaderLoop(checkPriorities func()) {
	var advantages map[string]advantage
	var transferredAt time.Time
	t.repeat(slowLeaderPoll, func() {
		checkPriorities()
		advantages = t.nextAdvantages(advantages)
		if time.Since(transferredAt) < transferBackoff {
			return
		}
		for _, id := range t.byPriority(advantages) {
			if t.failures.isRecent(id) || !t.isProven(id, advantages[id]) {
				continue
			}
			if transferred := t.yieldTo(id); transferred {
				transferredAt = time.Now()
			}
			// Try only one voter per check. An attempt takes time, and holds up the clients' requests.
			break
		}
	})
}

// byPriority returns the voters that have an advantage, the highest priority first.
func (t *leaderTransfer) byPriority(advantages map[string]advantage) []string {
	if len(advantages) == 0 {
		return nil
	}
	peers := t.monitor.detector.Peers()
	return slices.SortedFunc(maps.Keys(advantages), func(a, b string) int {
		return cmp.Compare(peers[b].Priority, peers[a].Priority)
	})
}

// isProven reports whether a voter's advantage justifies a transfer. The advantage must have reached the maximum, and
// both nodes must have stored entries since it began. Otherwise their latencies could be old measurements.
func (t *leaderTransfer) isProven(id string, a advantage) bool {
	if a.total != t.maxAdvantage() { // nextAdvantages never lets it exceed that
		return false
	}
	ownWrites := t.monitor.writes.recent().Count() - a.writesAtStart
	return ownWrites >= advantageWrites && t.matched(raft.ServerID(id)) > a.indexAtStart
}

func (t *leaderTransfer) maxAdvantage() time.Duration {
	return advantageSilences * t.cfg.Tuning.MinSilence
}

// nextAdvantages returns the voters that have an advantage now, given those of the previous check.
func (t *leaderTransfer) nextAdvantages(previous map[string]advantage) map[string]advantage {
	if !t.IsLeader() {
		return nil
	}
	writes := t.monitor.writes.recent()
	ownWrite := t.ownWriteLatency(writes)

	current := map[string]advantage{}
	for id, p := range t.monitor.detector.Peers() {
		a, ok := previous[id]
		if !ok {
			a = advantage{writesAtStart: writes.Count(), indexAtStart: t.raft.LastIndex()}
		}
		a.total = min(a.total+advantageGain(p, ownWrite), t.maxAdvantage())
		if a.total > 0 {
			current[id] = a
		}
	}
	return current
}

// yieldTo transfers the leadership to a healthier voter, and reports whether it did.
func (t *leaderTransfer) yieldTo(id string) bool {
	select {
	case t.changing <- struct{}{}:
		defer func() { <-t.changing }()
	case <-t.ctx.Done():
		return false
	}

	// The select above may have waited for an operator's membership change, which holds the semaphore t.changing. That
	// change may have moved the leadership, or have failed to move it to this voter. So check again.
	own := t.monitor.detector.Report()
	other := t.monitor.detector.Peers()[id]
	if !own.IsLeader || !other.Electable || t.failures.isRecent(id) {
		return false
	}

	t.cfg.Metrics.failoverEvent(transferStarted)
	t.cfg.Logger.Warn("leader is slow; transferring leadership to a healthier voter", "to", peer.NodeName(id),
		"write_latency", own.WriteLatency, "peer_write_latency", other.WriteLatency)
	if err := t.transferTo(t.ctx, raft.ServerID(id)); err != nil {
		t.cfg.Logger.Warn("leadership transfer failed", "error", err)
		return false
	}
	return true
}
