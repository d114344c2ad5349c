package raftnet

import (
	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// NotifyLeaderChange signals changed, without blocking, whenever the result of [Node.Leader] changes.
// The channel needs a buffer of one.
func (n *Node) NotifyLeaderChange(changed chan struct{}) {
	n.raft.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if _, ok := o.Data.(raft.LeaderObservation); ok {
			wakeup.Signal(changed)
		}
		return false
	}))
}
