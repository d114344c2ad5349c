package raftnet

import (
	"math"
	"time"

	"github.com/leasenode/leasenode/raftnet/internal/failover"
)

// This file compares the leader's disk with a voter's, so that a slow leader can hand over (see slowleader.go). Each
// periodic check changes the voter's "advantage": the time for which its disk has been clearly healthier. The voter
// takes over when that is large enough.

const (
	// A voter is clearly healthier if the leader's write takes longer than diskFactor times the voter's, plus
	// diskMargin: for example, over 8 ms against 1 ms. Only disks are compared, because any leader has more network
	// traffic than its followers.
	diskFactor = 3
	diskMargin = 5 * time.Millisecond
	// diskStall is the duration from which a write counts as a stall.
	diskStall = 50 * time.Millisecond
	// A write blocks in about writeSyscalls system calls. A leader that is short of CPU waits for one after each, which
	// says nothing about its disk.
	writeSyscalls = 4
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

// clearlySlower reports whether write latency a is much longer than b. If not, a voter with b is not
// [clearlyHealthier] than a leader with a.
func clearlySlower(a, b time.Duration) bool { return (a-diskMargin)/diskFactor > b }

// fastestFollowerWrite returns the lowest write latency among the other voters that could lead, or the longest duration
// if there is none.
func (t *leaderTransfer) fastestFollowerWrite() time.Duration {
	fastest := time.Duration(math.MaxInt64)
	for _, p := range t.monitor.detector.Peers() {
		if p.Responsive && p.Electable {
			fastest = min(fastest, p.WriteLatency)
		}
	}
	return fastest
}

// ownWriteLatency returns the latency by which the leader's disk is judged. Normally that is its fastest recent write,
// so the leader counts as slow only if all of them were. But a stall of the write in progress counts immediately.
//
// Taking the fastest write helps if all disks become slow at once. The leader notices its own disk before the voters
// report theirs, and must not step down for a voter that is just as slow.
func (t *leaderTransfer) ownWriteLatency(recent failover.Window) time.Duration {
	latency := recent.Min()
	if writing, _ := t.monitor.writes.running(); writing >= diskStall {
		latency = max(latency, writing)
	}
	return latency - writeSyscalls*t.load.cpuDelay()
}
