package raftnet

import (
	"fmt"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
)

// SetDisputed records that this node's state may be wrong from that log index on; 0 ends the dispute.
// Meanwhile, mutations that this node would propose fail with [lease.ErrUnavailable], because their
// outcomes would come from that state. Replication, ticks and member changes continue, so that the
// dispute can be resolved. It is safe for concurrent use.
func (n *Node) SetDisputed(index uint64) { n.disputed.Store(index) }

// rejectIfDisputed returns the items that may be proposed, and fails the others. It runs after
// planning, to include the acquires of waiters that were queued before the dispute.
func (n *Node) rejectIfDisputed(items []*item) []*item {
	index := n.disputed.Load()
	if index == 0 {
		return items
	}
	err := fmt.Errorf("state of node %q has diverged from a voter's at index %d and is not confirmed by a quorum: %w",
		peer.NodeName(n.cfg.ID), index, lease.ErrUnavailable)
	var ticks []*item
	for _, it := range items {
		if it.body == nil {
			ticks = append(ticks, it)
		} else {
			it.finish(lease.Outcome{Err: err})
		}
	}
	return ticks
}
