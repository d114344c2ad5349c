package raftnet

import (
	"strconv"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/raftnet/internal/failover"
)

func (n *Node) newFailureDetector() *failover.Detector {
	return failover.New(failover.Config{
		ID: n.cfg.ID, Node: failoverNode{n}, Peers: n.cfg.Peers, MinSilence: n.cfg.Tuning.MinSilence,
		Timeout: n.cfg.Tuning.ElectionTimeout, Count: n.cfg.Metrics.failoverEvent, Logger: n.cfg.Logger.Named("failover"),
	})
}

// failoverNode adapts a [Node] to the failure detector.
type failoverNode struct{ *Node }

// Status implements [failover.Node].
func (n failoverNode) Status() failover.Status {
	_, writing := n.writes.running()
	looping, _ := n.mainLoop.running()
	return failover.Status{
		Term: n.Term(), State: n.raft.State(), Leader: n.Leader(), Members: n.raft.GetConfiguration().Configuration().Servers,
		Abstains: n.abstains(), Busy: writing || looping >= n.cfg.Tuning.MinSilence, Progress: n.progress(),
	}
}

// ProbeDisk implements [failover.Node].
func (n failoverNode) ProbeDisk() error {
	return n.stores.SetUint64([]byte("DiskProbe"), uint64(n.writes.recent().Count()))
}

// Campaign implements [failover.Node].
func (n failoverNode) Campaign(allowed func() bool) bool {
	return n.filter.injectTimeoutNow(n.ctx, allowed)
}

// endCandidacy turns a candidate into a follower. A candidate ignores TimeoutNow (RW15) and would
// retry only after the election timeout. A heartbeat that names no leader changes only the state
// and the term, and a node may always raise its own term.
func (n *Node) endCandidacy() {
	// A candidate that has skipped the pre-vote yields only to a later term.
	for _, term := range []uint64{n.Term(), n.Term() + 1} {
		if n.raft.State() == raft.Candidate {
			n.filter.call(raft.RPC{Command: &raft.AppendEntriesRequest{RPCHeader: localHeader(), Term: term}})
		}
	}
}

// LastEntry returns the term and index of the last entry in the log or snapshot.
func (n failoverNode) LastEntry() (term, index uint64) {
	stats := n.raft.Stats() // RW04: there is no accessor for the term
	number := func(name string) uint64 {
		v, _ := strconv.ParseUint(stats[name], 10, 64)
		return v
	}
	term, index = number("last_log_term"), number("last_log_index")
	if snapshot := number("last_snapshot_index"); snapshot > index {
		term, index = number("last_snapshot_term"), snapshot
	}
	return term, index
}
