package raftnet

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/raftnet/internal/failover"
)

const (
	handoffPoll = 200 * time.Millisecond
	// A voter is clearly healthier if its disk is handoffFactor times as fast, by a margin. Slow links
	// are no reason, because leadership itself loads them.
	handoffFactor = 3
	diskMargin    = 5 * time.Millisecond
	// The advantage must last for handoffAfter times Tuning.MinSilence, and for handoffWrites
	// leader writes.
	handoffAfter  = 10
	handoffWrites = 2
	// handoffBackoff is the minimum time between transfers by one node. It limits flapping if
	// leadership itself causes the slowness.
	handoffBackoff = 30 * time.Second
)

// advantage records when a voter became clearly healthier than this leader.
type advantage struct {
	since  time.Time
	writes int    // the leader's write count at that time
	index  uint64 // the leader's last index at that time
}

// handoffLoop transfers the leadership while this node's disk is slow and a voter's is not. A leader
// that is too stalled for that is deposed by its followers: see package failover.
func (n *Node) handoffLoop() {
	var advantages map[string]advantage
	var attemptedAt time.Time
	n.pollUntil(n.ctx, handoffPoll, func() bool {
		advantages = n.healthierVoters(advantages)
		for id, a := range advantages {
			lasting := time.Since(a.since) >= handoffAfter*n.cfg.Tuning.MinSilence && n.writes.recent().Count() >= a.writes+handoffWrites
			if lasting && n.matched(raft.ServerID(id)) > a.index && time.Since(attemptedAt) >= handoffBackoff {
				n.handOver(id)
				attemptedAt = time.Now()
			}
		}
		return false
	})
}

// healthierVoters returns the voters that are clearly healthier now, given those of the previous check.
func (n *Node) healthierVoters(previous map[string]advantage) map[string]advantage {
	if !n.IsLeader() {
		return nil
	}
	writes := n.writes.recent()
	current := map[string]advantage{}
	for id, p := range n.detector.Peers() {
		// When all disks become slow, the leader writes first. Its fastest write errs on the side of staying.
		if !clearlyHealthier(p, writes.Min()) {
			continue
		}
		a, ok := previous[id]
		if !ok {
			a = advantage{since: time.Now(), writes: writes.Count(), index: n.raft.LastIndex()}
		}
		current[id] = a
	}
	return current
}

func clearlyHealthier(p failover.Peer, ownWrite time.Duration) bool {
	// The round trip to the peer includes this node's scheduling delay, which also inflates its writes.
	return p.Responsive && p.Electable && ownWrite > handoffFactor*(p.WriteLatency+max(p.RoundTrip, p.QuorumRoundTrip))+diskMargin
}

func (n *Node) handOver(id string) {
	select {
	case n.changing <- struct{}{}:
		defer func() { <-n.changing }()
	case <-n.ctx.Done():
		return
	}
	own, other := n.detector.Report(), n.detector.Peers()[id]
	if !own.IsLeader || !other.Electable { // after a membership change
		return
	}
	n.cfg.Metrics.failoverEvent(handedOver)
	n.cfg.Logger.Warn("leader is slow; transferring leadership to a healthier voter", "to", peer.NodeName(id),
		"write_latency", own.WriteLatency, "peer_write_latency", other.WriteLatency)
	if err := n.transferTo(n.ctx, raft.ServerID(id)); err != nil {
		n.cfg.Logger.Warn("leadership transfer failed", "error", err)
	}
}
