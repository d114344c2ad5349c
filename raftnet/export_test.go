package raftnet

import (
	"context"

	"github.com/hashicorp/raft"
)

// Raft returns the raft instance of n.
func Raft(n *Node) *raft.Raft { return n.raft }

// NewAckTracker wraps a transport as Open does.
func NewAckTracker(t Transport) Transport {
	return newAckTracker(t, func() bool { return false }, DefaultLimits().AppendBytes)
}

// Cancel begins to stop n, as Close does before it shuts raft down.
func Cancel(n *Node) { n.stop() }

// TransferTo transfers the leadership of n to a voter.
func TransferTo(ctx context.Context, n *Node, id raft.ServerID) error { return n.transferTo(ctx, id) }
