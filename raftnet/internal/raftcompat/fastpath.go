package raftcompat

import "github.com/hashicorp/raft"

// noFastPaths disables the two transport optimizations that are unsafe.
type noFastPaths struct{ Transport }

// SetHeartbeatHandler disables the heartbeat fast path (RW01). It changes the term on the
// connection's goroutine, so a leader that is about to append could stamp the entry with its
// successor's term, and the logs would diverge permanently.
func (t noFastPaths) SetHeartbeatHandler(func(raft.RPC)) {}

// AppendEntriesPipeline disables pipelining, which can deadlock (RW02) and would bypass the other
// wrappers.
func (t noFastPaths) AppendEntriesPipeline(raft.ServerID, raft.ServerAddress) (raft.AppendPipeline, error) {
	return nil, raft.ErrPipelineReplicationNotSupported
}
