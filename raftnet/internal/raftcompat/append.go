package raftcompat

import "github.com/hashicorp/raft"

// rewriteRequest applies the workarounds for incoming requests and returns the request to pass to
// raft.
func (n *Node) rewriteRequest(request any) any {
	if r, ok := request.(*raft.AppendEntriesRequest); ok && !isHeartbeat(r) {
		return n.rewriteAppend(*r)
	}
	if _, ok := request.(*raft.TimeoutNowRequest); ok {
		n.endCandidacy()
	}
	return n.admitCandidate(request)
}

// rewriteAppend corrects two deviations of hashicorp/raft from the Raft paper (figure 2, section 7).
func (n *Node) rewriteAppend(r raft.AppendEntriesRequest) *raft.AppendEntriesRequest {
	// raft commits up to the end of its own log (RW16). But entries beyond this request may be left from
	// an older leader, and may never have been committed.
	last := r.PrevLogEntry + uint64(len(r.Entries))
	r.LeaderCommitIndex = min(r.LeaderCommitIndex, last)

	// raft rejects a request whose previous entry is only in a snapshot, and the leader then sends
	// the same snapshot forever (RW17). Applied entries are committed, so they match those of any leader
	// whose term raft accepts. That holds for a pending write too, which ends before the term changes.
	applied := n.AppliedIndex()
	first, err := n.Log.FirstIndex()
	compacted := err == nil && (first == 0 || r.PrevLogEntry < first)
	if compacted && r.PrevLogEntry <= applied {
		// Drop the entries that are applied already. Without a previous entry, raft skips its check.
		alreadyApplied := min(applied, last) - r.PrevLogEntry
		r.Entries = r.Entries[alreadyApplied:]
		r.PrevLogEntry = 0
		r.PrevLogTerm = 0
	}
	return &r
}
