package raftnet

import (
	"context"
	"time"

	"github.com/hashicorp/raft"
)

// SessionLingerShare is the inverse of the share of its TTL for which the renewal of a session may linger.
const SessionLingerShare = sessionLingerShare

// Raft returns the raft instance of n.
func Raft(n *Node) *raft.Raft { return n.raft.Raft }

// RecordCPUDelay records that the work of n has just waited that long for a CPU.
func RecordCPUDelay(n *Node, delay time.Duration) {
	n.load.with(func(a *loadAverage) { a.addProbe(delay) })
}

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
