package node

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// This file finds the problems for which a running node reports that it is not ready, in /readyz and in "leasenode
// status". Some show in raft's measurements. Others are found by monitorLoop, which compares this node with the
// voters in "rounds" of one second, and records the results in n.disputed and n.stalls.

// condition returns the node's latencies and its problem, if it has one. The API servers call it.
func (n *Node) condition() api.Condition {
	r := n.raft.Load()
	if r == nil {
		return api.Condition{}
	}
	h := r.Health()
	c := api.Condition{
		WriteLatency:  h.WriteLatency,
		CommitLatency: h.CommitLatency,
		RoundTrips:    map[string]time.Duration{},
	}
	// Estimate how long it takes to replace a silent leader. The failure detector notices the silence after 6% of
	// the election timeout. Another 4% are allowed for the election, and for the client's retry.
	c.Failover = max(n.cfg.ElectionTimeout, DefaultElectionTimeout) / 10
	for id, p := range h.Peers {
		if p.RoundTrip > 0 && !isSilent(h, id) {
			c.RoundTrips[peer.NodeName(id)] = p.RoundTrip
		}
	}

	// Only one problem is reported, so a cause, such as a full disk, comes before its symptoms, such as lagging.
	switch {
	case n.stores.Full():
		c.Problem = "disk full: the node cannot append to its log"
	case n.disputed.Load():
		c.Problem = "state disputed: it differs from a voter's, and no quorum has confirmed it"
	case n.stalls.blocked.Load():
		c.Problem = "stalled: a log write, raft or the state machine is blocked"
	case isSilent(h, r.Leader()):
		c.Problem = fmt.Sprintf("no contact: the leader %s does not respond", peer.NodeName(r.Leader()))
	case r.Elected() && !reachesQuorum(h, r.Members()):
		c.Problem = "no contact: a quorum of the voters does not respond"
	case n.stalls.stalled():
		c.Problem = "stalled: the node is not applying committed entries"
	case n.stalls.lagging.Load():
		c.Problem = "catching up: the node is far behind the others"
	}
	return c
}

// isSilent reports whether the member id has not responded for over 2 s, or longer on a slow link. Replacing a
// leader takes far less, so a failover or a latency spike does not take nodes out of a load balancer.
func isSilent(h raftnet.Health, id string) bool {
	p := h.Peers[id]
	return p.Silence > 2*time.Second+2*p.RoundTrip
}

// reachesQuorum reports whether most voters are in contact. This node counts as one of them, since h.Peers has no
// entry, and thus no silence, for it.
func reachesQuorum(h raftnet.Health, members []raftnet.ConfiguredMember) bool {
	voters, silent := 0, 0
	for _, m := range members {
		if m.Voter {
			voters++
			if isSilent(h, m.ID) {
				silent++
			}
		}
	}
	return 2*silent < voters
}

// stallRounds is the number of consecutive rounds that must find a node behind, at the same index, before it is
// stalled. Counting rounds instead of time gives a process that was paused a chance to catch up.
const stallRounds = 5

// lagRounds is how many rounds old the index is with which a node is compared, to decide whether it is lagging.
// The current index would not do: under heavy load, even a node that is a moment late is thousands of entries
// behind.
const lagRounds = 10

// stallDetector detects three ways in which a node can fail to keep up with the log:
//
//	stalled  It is behind and applies nothing. One missing entry is enough, since that can be a change of owner.
//	lagging  It is far behind where the others were lagRounds ago, even if it makes progress.
//	blocked  One of its own operations, such as a log write, hangs.
type stallDetector struct {
	applied func() uint64 // returns the index of the last log entry that this node has applied

	// lastApplied is the applied index in the last round, and roundsBehind the number of rounds that have found
	// the node behind at that index. Only check uses them.
	lastApplied  uint64
	roundsBehind int
	// committed has the highest index known to be committed at each recent check, oldest first.
	committed [lagRounds]uint64
	// lagging is set while the node is far behind the oldest of them.
	lagging atomic.Bool
	// blocked is set by monitorLoop. Comparing indexes cannot reveal a blocked leader, because no other node gets
	// ahead of it.
	blocked atomic.Bool
	// stalledAt is the applied index at which the node has stalled, or nil.
	stalledAt atomic.Pointer[uint64]
}

// check runs one round. furthest is the highest index that a peer has applied.
func (d *stallDetector) check(furthest uint64) {
	applied := d.applied()
	if applied != d.lastApplied {
		d.lastApplied = applied
		d.roundsBehind = 0
		d.stalledAt.Store(nil)
	}
	// A committed entry stays committed, even if the peer that reported it no longer responds.
	const oldest, newest = 0, lagRounds - 1
	furthest = max(furthest, d.committed[newest])
	d.lagging.Store(lease.Lagging(applied, d.committed[oldest]))
	copy(d.committed[:], d.committed[1:]) // drops the oldest
	d.committed[newest] = furthest

	if applied >= furthest {
		return
	}
	d.roundsBehind++
	if d.roundsBehind == stallRounds {
		d.stalledAt.Store(&applied)
	}
}

// stalled reports whether the node is stalled or blocked. A stall ends as soon as the node applies an entry,
// without waiting for the next round. It is safe for concurrent use.
func (d *stallDetector) stalled() bool {
	at := d.stalledAt.Load()
	return d.blocked.Load() || (at != nil && *at == d.applied())
}
