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
// Start reading at [Node], then follow a mutation through requests.go, queue.go and proposer.go.
package raftnet
