package node

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/raftnet"
)

// condition implements [api.Node].Condition.
func (n *Node) condition() api.Condition {
	r := n.raft.Load()
	if r == nil {
		return api.Condition{}
	}
	h := r.Health()
	c := api.Condition{WriteLatency: h.WriteLatency, CommitLatency: h.CommitLatency, RoundTrips: map[string]time.Duration{}}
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
