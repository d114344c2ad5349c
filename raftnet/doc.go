// Package raftnet runs a leasenode member on hashicorp/raft. It implements leadership and the
// cluster clock, batched proposals, admission control, per-key wait queues, linearizable reads
// (ReadIndex), membership changes and log compaction.
//
// The API of this package is unstable: it exists for the leasenode server and may change in any
// release. Applications should use the holder packages.
//
// The package does not depend on the client API. The clock, transport and stores are injected, so
// that the simulation can replace them. Node identity and peer connections are in package peer, the
// on-disk stores in package storage, and failure detection in package failover. Package raftcompat
// corrects hashicorp/raft where it is unsafe or can stall; IDs of the form RWnn refer to
// docs/internals/raft-workarounds.md.
//
// # Terms
//
//   - A mutation is one operation that changes the state, such as an acquire, a renewal or a release.
//   - A call is one caller's list of mutations, and an item is one of them on its way to the log. Items wait in
//     the proposal queue until the proposer packs a batch of them into one log entry.
//   - The leader stamps each such entry with its reading of the cluster clock. The state machine (FSM) decides
//     by that time alone. A tick is an entry, or an item, whose only purpose is to commit a stamp.
//   - A new leader opens its term by committing a first entry. Only then does it serve requests.
//   - A flow is one client, for the purpose of fairness: an authenticated identity, or else a source address.
//   - A waiter is an acquire that waits for a held key. Its client sends a series of requests, called polls.
//   - The entry version is the version of the log's format. It rises when all members support a newer one.
//
// A request that fails with [lease.ErrUnavailable] has had no effect. One that fails with
// [lease.ErrOutcomeUnknown] may have had an effect, or may still have one.
//
// # Layout
//
// Start reading at [Node], then follow a mutation through requests.go, queue.go and proposer.go. Most
// components of a Node embed the same [replica], which gives them the fields cfg, raft and ctx, and helpers
// such as IsLeader and await.
package raftnet
