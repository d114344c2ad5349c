package raftcompat

import (
	"slices"

	"github.com/hashicorp/raft"
)

// admitCandidate rewrites the vote requests of candidates that this node does not know as voters.
//
// A node must be able to vote for them (Ongaro, "Consensus: Bridging Theory and Practice", section
// 4.1): it may have been down when the candidate was added, and both may be needed for a quorum.
// raft rejects such requests by their ID (RW13). It uses the ID for nothing else and records the
// vote under Addr, so the ID is replaced with that of a known voter. That lets no stranger in,
// because package peer accepts connections only from members.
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

// eligibleID substitutes a voter's ID for a candidate that is not a known voter, provided that the
// candidate's log is ahead and may therefore contain a newer configuration.
func (n *Node) eligibleID(candidate []byte, lastTerm, lastIndex uint64) []byte {
	var voters []raft.ServerID
	for _, s := range n.servers() {
		if s.Suffrage == raft.Voter {
			voters = append(voters, s.ID)
		}
	}
	if len(voters) == 0 || slices.Contains(voters, raft.ServerID(candidate)) || !n.logEndsBefore(lastTerm, lastIndex) {
		return candidate
	}
	return []byte(voters[0])
}
