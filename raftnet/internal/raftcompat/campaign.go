package raftcompat

import "github.com/hashicorp/raft"

// Campaign starts an election for a term above after, without a pre-vote, and reports whether it did. It
// calls allowed once raft has processed all pending requests, and does nothing if that returns false.
func (n *Node) Campaign(after uint64, allowed func() bool) bool {
	return n.filter.injectTimeoutNow(n.ctx, after, allowed)
}

// endCandidacy turns a candidate into a follower. A candidate ignores TimeoutNow (RW15) and would
// retry only after the election timeout.
func (n *Node) endCandidacy() {
	// During its pre-vote, a candidate yields to a heartbeat of the current term. One that has skipped the
	// pre-vote yields only to a later term. So try both, in that order.
	for _, term := range []uint64{n.CurrentTerm(), n.CurrentTerm() + 1} {
		if n.State() == raft.Candidate {
			n.filter.follow(term)
		}
	}
}
