package raftnet

import (
	"fmt"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
)

// rejectIfDisputed fails all mutations while this node's state is disputed, which means that it may be
// wrong: see [Node.SetDisputed]. It returns the items that may still be proposed.
//
// It runs after [waitQueues.plan], so that it also rejects the acquires of waiters that were queued before
// the dispute.
func (p *proposer) rejectIfDisputed(items []*item) []*item {
	index := p.disputed.Load()
	if index == 0 {
		return items
	}

	err := fmt.Errorf("state of node %q has diverged from a voter's at index %d and is not confirmed by a quorum: %w",
		peer.NodeName(p.cfg.ID), index, lease.ErrUnavailable)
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
