package node

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/raftnet"
)

// This file finds the problems for which a running node reports that it is not ready, in /readyz and in "leasenode
// status".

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
	case n.blocked.Load():
		c.Problem = "stalled: a log write, raft or the state machine is blocked"
	case isSilent(h, r.Leader()):
		c.Problem = fmt.Sprintf("no contact: the leader %s does not respond", peer.NodeName(r.Leader()))
	case r.Elected() && !reachesQuorum(h, r.Members()):
		c.Problem = "no contact: a quorum of the voters does not respond"
	case n.progress.stalled():
		c.Problem = "stalled: the node is not applying committed entries"
	case n.progress.lagging.Load():
		c.Problem = "catching up: the node is far behind the others"
	case n.certificateExpired.Load():
		c.Problem = "certificate expired: clients cannot connect until --tls-cert or its CA is renewed"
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
