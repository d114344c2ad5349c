package raftnet

import "github.com/hashicorp/raft"

// CommittedAfter reports whether the local log has a committed entry after index that the state
// machine must apply. The commit index alone does not show that, because raft does not pass no-ops
// and barriers to the state machine. The index may be beyond the commit index.
func (n *Node) CommittedAfter(index uint64) bool {
	for i := n.raft.CommitIndex(); i > index; i-- {
		var entry raft.Log
		if n.log.GetLog(i, &entry) != nil {
			return false // a snapshot has replaced it, or the store has failed and stops the node
		}
		if entry.Type == raft.LogCommand || entry.Type == raft.LogConfiguration {
			return true
		}
	}
	return false
}
