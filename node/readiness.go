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

// condition implements [api.Config].Condition.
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
	// Detection takes 6% of the election timeout. The rest is for the election and the retry.
	c.Failover = max(n.cfg.ElectionTimeout, DefaultElectionTimeout) / 10
	for id, p := range h.Peers {
		if p.RoundTrip > 0 && !isSilent(h, id) {
			c.RoundTrips[peer.NodeName(id)] = p.RoundTrip
		}
	}

	switch { // causes come before their symptoms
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

// isSilent reports whether contact with id is lost. The limit is well above the failure detector's,
// so that a failover or a latency spike does not take nodes out of a load balancer.
func isSilent(h raftnet.Health, id string) bool {
	p := h.Peers[id]
	return p.Silence > 2*time.Second+2*p.RoundTrip
}

// reachesQuorum reports whether most voters are in contact. This node is never silent.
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

// stallRounds is the number of consecutive checks that must find a node behind at the same index
// before it is stalled. Counting checks instead of time gives a process that was paused a chance to
// catch up.
const stallRounds = 5

// lagRounds is the number of checks that a node has to approach an index that others have applied.
// Comparing with their current index would make readiness depend on the load.
const lagRounds = 10

// stallDetector detects that a node is behind and applies nothing. How far it is behind does not
// matter: a slow node is not stalled, and one missing entry can be a change of owner.
type stallDetector struct {
	applied func() uint64

	// index is the applied index at the last check, and rounds the number of checks that found the
	// node behind there. Only check uses them.
	index  uint64
	rounds int
	// committed has the highest index known to be committed at each recent check, oldest first.
	committed [lagRounds]uint64
	// lagging is set while the node is far behind the oldest of them.
	lagging atomic.Bool
	// blocked is set while one operation of the node makes no progress. Peers cannot show that if it
	// is the leader, or if all nodes are blocked.
	blocked atomic.Bool
	// stalledAt is the applied index at which the node has stalled, or nil.
	stalledAt atomic.Pointer[uint64]
}

// check runs one round. furthest is the highest index that a peer has applied.
func (d *stallDetector) check(furthest uint64) {
	applied := d.applied()
	if applied != d.index {
		d.index = applied
		d.rounds = 0
		d.stalledAt.Store(nil)
	}
	// A committed entry stays committed, even if the peer that reported it no longer responds.
	furthest = max(furthest, d.committed[lagRounds-1])
	d.lagging.Store(lease.Lagging(applied, d.committed[0]))
	copy(d.committed[:], d.committed[1:])
	d.committed[lagRounds-1] = furthest
	if applied >= furthest {
		return
	}
	d.rounds++
	if d.rounds == stallRounds {
		d.stalledAt.Store(&applied)
	}
}

// stalled reports whether the node is stalled. Unless it is blocked, a stall ends with the next
// applied entry, without waiting for a check. It is safe for concurrent use.
func (d *stallDetector) stalled() bool {
	at := d.stalledAt.Load()
	return d.blocked.Load() || (at != nil && *at == d.applied())
}
