package raftcompat

import "github.com/hashicorp/raft"

// rewriteRequest applies the workarounds for incoming requests and returns the request to pass to
// raft.
func (n *Node) rewriteRequest(request any) any {
	n.noteLeaderContact(request)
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

	// raft checks that its log contains the entry before the request's first. If that entry is only in a
	// snapshot, it rejects the request, and the leader then sends the same snapshot forever (RW17).
	//
	// The check is unnecessary for an applied entry: it is committed, so every later leader has the same one.
	// (On a leader, AppliedIndex can include an entry that is still being written. But that write ends before
	// the node accepts another leader's term: see overlap.go.)
	applied := n.AppliedIndex()
	first, err := n.Log.FirstIndex()
	compacted := err == nil && (first == 0 || r.PrevLogEntry < first) // 0 means an empty log
	if compacted && r.PrevLogEntry <= applied {
		// Drop the entries that are applied already. Without a previous entry, raft skips its check.
		alreadyApplied := min(applied, last) - r.PrevLogEntry
		r.Entries = r.Entries[alreadyApplied:]
		r.PrevLogEntry = 0
		r.PrevLogTerm = 0
	}
	return &r
}
