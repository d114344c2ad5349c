package raftcompat

import (
	"slices"

	"github.com/hashicorp/raft"
)

// admitCandidate rewrites a vote request, so that raft considers a candidate that this node does not know as a voter.
//
// Suppose that this node was down when n4 was added. It must still be able to vote for n4, because a quorum may need
// both of them (Ongaro, "Consensus: Bridging Theory and Practice", section 4.1). But raft rejects a request whose ID is
// not in its configuration (RW13).
//
// So the ID is replaced with that of a known voter. That is safe: raft uses the ID for nothing else, and records the
// vote under the request's Addr. No stranger gets a vote, because package peer accepts connections only from members.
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
