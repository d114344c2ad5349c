package raftnet

import (
	"fmt"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// rejectIfDisputed fails all mutations among items while this node's state is disputed. It returns the items
// that may still be proposed: the "ticks", which have no mutation, and only cause a log entry.
//
// The nodes regularly compare digests of their states. This node's state is disputed if a voter's digest
// differs, and no quorum has settled which is right: see [Node.SetDisputed]. A grant that is based on a wrong
// state could give a key two owners.
//
// items already includes the acquires that the leader makes for clients that wait for a key, so those fail too.
func (p *proposer) rejectIfDisputed(items []*item) []*item {
	index := p.disputedIndex.Load()
	if index == 0 { // no dispute
		return items
	}

	err := fmt.Errorf("state of node %q has diverged from a voter's at index %d and is not confirmed by a quorum: %w",
		peer.NodeName(p.cfg.ID), index, lease.ErrUnavailable)
	var ticks []*item
	for _, it := range items {
		if it.body == nil { // no encoded mutation
			ticks = append(ticks, it)
		} else {
			it.finish(protocol.Outcome{Err: err})
		}
	}
	return ticks
}
