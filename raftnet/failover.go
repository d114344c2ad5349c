package raftnet

import (
	"strconv"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/raftnet/failover"
)

// newFailureDetector returns the failure detector of n, which answers queries at once.
func (n *Node) newFailureDetector() *failover.Detector {
	return failover.New(failover.Config{
		ID: n.cfg.ID, Node: failoverNode{n}, Peers: n.cfg.Peers, Abstain: n.abstains, SlowWrite: n.latency.p99,
		Heartbeat: n.cfg.Tuning.Heartbeat, Count: n.cfg.Metrics.probed, Logger: n.cfg.Logger,
	})
}

// failoverNode is a [Node] as the failure detector sees it.
type failoverNode struct{ *Node }

// State implements [failover.Node].
func (n failoverNode) State() raft.RaftState { return n.raft.State() }

// CommitIndex implements [failover.Node].
func (n failoverNode) CommitIndex() uint64 { return n.raft.CommitIndex() }

// Voters implements [failover.Node].
func (n failoverNode) Voters() []raft.ServerID { return n.voters() }

// Observed implements [failover.Node].
func (n failoverNode) Observed() failover.Observed { return n.filter.observed() }

// InjectTimeoutNow implements [failover.Node].
func (n failoverNode) InjectTimeoutNow(forbidden func() string) string {
	id := raft.ServerID(n.cfg.ID)
	from := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(id), Addr: n.acks.EncodePeer(id, n.acks.LocalAddr())}
	return n.filter.injectTimeoutNow(from, forbidden)
}

// LastEntry implements [failover.Node].
func (n failoverNode) LastEntry() (term, index uint64) {
	stats := n.raft.Stats() // the only place where raft has the term of the last entry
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
