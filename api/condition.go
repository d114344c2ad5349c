package api

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/internal/rpc/peerpb"
)

// Condition is what a node has measured about itself and its links. Durations are typical recent
// values, and 0 if unknown.
//
// The servers derive their timeouts from it, so that they also work on slow disks and networks, and show it in
// the cluster's status.
type Condition struct {
	// Problem says why the node cannot serve although it may know a leader; empty if it can.
	Problem string
	// WriteLatency is the duration of a log write on this node.
	WriteLatency time.Duration
	// CommitLatency is the leader's time from proposing an entry to applying it.
	CommitLatency time.Duration
	// Failover is the expected time to replace a silent leader.
	Failover time.Duration
	// RoundTrips has the duration of a ping to each member that responds, by ID.
	RoundTrips map[string]time.Duration
}

func (n Config) condition() Condition {
	if n.Condition == nil {
		return Condition{}
	}
	return n.Condition()
}

// peerTimeout returns how long to wait for a member to respond to a query that needs no disk. It
// grows with the measured round trips. On a fast network, a dead member then delays a status only
// briefly, and on a slow one, a distant member is not reported as down.
func (c Condition) peerTimeout() time.Duration {
	var slowest time.Duration
	for _, d := range c.RoundTrips {
		slowest = max(slowest, d)
	}
	return 500*time.Millisecond + 2*slowest
}

// readIndexTimeout returns how long to wait for the leader to confirm its leadership. That takes up
// to two rounds of heartbeats, which queue behind log writes.
func (c Condition) readIndexTimeout() time.Duration { return 2 * (c.peerTimeout() + c.CommitLatency) }

// safeTTL returns the shortest TTL with which a holder keeps its lease on this cluster, or 0 if unknown.
//
// With the default margin, a holder stops at 4/5 of the TTL, so its acquire and its first renewal must both
// complete by then. Each of them may wait for the commit in progress, for its own commit, and for a failover.
// For example, with commits of 50 ms and a failover of 400 ms, each call can take 500 ms. The two take 1 s,
// which is 4/5 of 1.25 s. The result is the next multiple of 100 ms: 1.3 s.
func (c Condition) safeTTL() time.Duration {
	const step = 100 * time.Millisecond
	if c.CommitLatency == 0 {
		return 0
	}
	worstCall := 2*c.CommitLatency + c.Failover
	acquireAndRenewal := 2 * worstCall
	ttl := acquireAndRenewal * 5 / 4
	return ttl.Truncate(step) + step
}

// The status reports a disk or a link as slow if its latency is at least this high.
const (
	slowWriteMs     = 50
	slowRoundTripMs = 100
)

// describeSlow describes the members' slow disks and links. The state of an unreachable member is
// nil.
func describeSlow(states []*peerpb.StateResponse) []string {
	var slow []string
	for i, a := range states {
		if ms := a.GetWriteLatencyMs(); ms >= slowWriteMs {
			slow = append(slow, fmt.Sprintf("disk of %s: a log write takes %d ms", a.GetId(), ms))
		}
		// Visit each pair once. Both ends measure their link, and the higher value counts.
		for _, b := range states[i+1:] {
			if ms := max(a.GetRoundTripMs()[b.GetId()], b.GetRoundTripMs()[a.GetId()]); ms >= slowRoundTripMs {
				slow = append(slow, fmt.Sprintf("link between %s and %s: a round trip takes %d ms",
					a.GetId(), b.GetId(), ms))
			}
		}
	}
	return slow
}
