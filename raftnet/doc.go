// Package raftnet runs hashicorp/raft: leadership and the cluster clock, proposing in
// batches, the wait queues of keys, the confirmation of reads (ReadIndex), snapshots and
// the bounds of the log.
//
// The identity of a node and the connections between nodes are in package peer, the detection
// of a failed leader in package failover, and the stores on disk in package storage.
//
// It does not know the client API (package api). Clock, listener, dialer and stores are
// passed in, so that a simulation can replace them.
//
// Where the usual use of hashicorp/raft is unsafe or stalls, this package differs. For example:
//
//   - The heartbeat fast path is off. It changes a node's term on the connection's
//     goroutine; a leader that is paused at that moment stamps its next entry with the
//     term of its successor, and two logs then differ permanently.
//   - Replication is not pipelined: a pipeline that fills up at the wrong moment stops
//     replication to one follower until a restart.
//   - VerifyLeader does not prove leadership: it counts answers to requests that were
//     sent before it was called. Here it only triggers heartbeats, and the transport
//     counts the answers (see [Node.ConfirmLeadership]).
//
// docs/internals/architecture.md lists all corrections, under "What raft is kept from doing".
//
// Start reading at [Node], then propose.go and queue.go for the path of a mutation.
package raftnet
