package raftnet

import (
	"time"

	"github.com/leasenode/leasenode/raftnet/internal/failover"
)

// This file compares the leader's disk with a voter's.

const (
	// A voter is clearly healthier if the leader's write takes longer than diskFactor times the voter's, plus
	// diskMargin. Only disks are compared, because any leader has more network traffic than its followers.
	diskFactor = 3
	diskMargin = 5 * time.Millisecond
	// A write that takes diskStall is a stall. One such write makes the leader count as slow; otherwise all its recent
	// writes must be slow.
	diskStall = 50 * time.Millisecond
	// An advantage shrinks advantageDecay times slower than it grows, so that intermittent stalls add up.
	advantageDecay = 10
)

// advantageGain returns what one check adds to the [advantage] of voter p, if the leader's writes take ownWrite.
func advantageGain(p failover.Peer, ownWrite time.Duration) time.Duration {
	switch {
	case clearlyHealthier(p, ownWrite):
		return slowLeaderPoll
	case p.WriteLatency >= diskStall: // the voter stalls too, which offsets a stall of the leader
		return -slowLeaderPoll
	default:
		return -slowLeaderPoll / advantageDecay
	}
}

// clearlyHealthier reports whether p could lead, and writes much faster than this node, which takes
// ownWrite.
func clearlyHealthier(p failover.Peer, ownWrite time.Duration) bool {
	// If this node is short of CPU, its writes look slow, but so do its pings. Adding a round trip to the
	// peer's write cancels that out.
	peerWrite := p.WriteLatency + max(p.RoundTrip, p.QuorumRoundTrip)
	return p.Responsive && p.Electable && ownWrite > diskFactor*peerWrite+diskMargin
}

// ownWriteLatency returns the leader's fastest recent write, unless the one in progress has stalled.
//
// If all disks become slow at once, the leader notices its own before the voters report theirs. It must not step down
// for one that is just as slow.
func (t *leaderTransfer) ownWriteLatency(recent failover.Window) time.Duration {
	if writing, _ := t.monitor.writes.running(); writing >= diskStall {
		return max(recent.Min(), writing)
	}
	return recent.Min()
}
