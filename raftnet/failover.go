package raftnet

import (
	"errors"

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
	if n.cfg.Abstain() { // the probe would succeed in the reserved space, but entries would not
		return errors.New("disk is full")
	}
	return n.stores.SetUint64([]byte("DiskProbe"), uint64(n.writes.recent().Count()))
}

// Campaign implements [failover.Node].
func (n failoverNode) Campaign(allowed func() bool) bool {
	return n.raft.Campaign(allowed)
}

// LastEntry implements [failover.Node].
func (n failoverNode) LastEntry() (term, index uint64) { return n.raft.LastEntry() }
