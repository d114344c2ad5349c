package raftnet

import (
	"context"

	"github.com/hashicorp/raft"
)

// Raft returns the raft instance of n.
func Raft(n *Node) *raft.Raft { return n.raft.Raft }

// Cancel begins to stop n, as Close does before it shuts raft down.
func Cancel(n *Node) { n.stop() }

// TransferTo transfers the leadership of n to a voter.
func TransferTo(ctx context.Context, n *Node, id raft.ServerID) error {
	return n.transfers.transferTo(ctx, id)
}

// Campaign forces n to start an election.
func Campaign(n *Node) {
	const afterTerm = 0
	alwaysAllowed := func() bool { return true }
	n.raft.Campaign(afterTerm, alwaysAllowed)
}

// ClassifyChangeError maps raft's error for a configuration change.
func ClassifyChangeError(err error) error { return classifyChangeError(err) }

// TakeSnapshot takes a snapshot and truncates the log, whether or not that is due.
func TakeSnapshot(n *Node) error {
	return n.raft.TakeSnapshot((&snapshotter{n.replica, n.monitor.detector.Peers}).setTrailingLogs)
}
