package raftnet

import (
	"slices"
	"strconv"

	"github.com/hashicorp/raft"
)

// admitCandidate returns an incoming request as raft is to see it.
//
// A node has to vote also for a candidate that is no voter in its own configuration (Ongaro,
// "Consensus: Bridging Theory and Practice", section 4.1): it may have been down when the candidate
// was added, and the two may be needed for a majority. hashicorp/raft refuses that, by the ID in the
// request. It uses the ID for nothing else, and records the vote under the Addr. So the request of such
// a candidate gets the ID of a known voter. Package peer admits requests of members only.
func (n *Node) admitCandidate(request any) any {
	switch r := request.(type) {
	case *raft.RequestPreVoteRequest:
		admitted := *r
		admitted.ID = n.eligibleID(r.ID, r.LastLogTerm, r.LastLogIndex)
		return &admitted
	case *raft.RequestVoteRequest:
		admitted := *r
		admitted.ID = n.eligibleID(r.ID, r.LastLogTerm, r.LastLogIndex)
		return &admitted
	default:
		return request
	}
}

// eligibleID returns the id of a voter in place of that of a candidate that is none, if the
// candidate's log is ahead of this node's, and so may have a later configuration.
func (n *Node) eligibleID(candidate []byte, lastTerm, lastIndex uint64) []byte {
	voters := n.voters()
	if len(voters) == 0 || slices.Contains(voters, raft.ServerID(candidate)) || !n.logEndsBefore(lastTerm, lastIndex) {
		return candidate
	}
	return []byte(voters[0])
}

// logEndsBefore reports whether this node's log and snapshot are less up to date than a log with
// that last entry.
func (n *Node) logEndsBefore(term, index uint64) bool {
	stats := n.raft.Stats() // raft has no other method for the terms
	before := func(last string) bool {
		ownTerm, _ := strconv.ParseUint(stats[last+"_term"], 10, 64)
		ownIndex, _ := strconv.ParseUint(stats[last+"_index"], 10, 64)
		return ownTerm < term || ownTerm == term && ownIndex < index
	}
	return before("last_log") && before("last_snapshot")
}
