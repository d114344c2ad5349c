package raftnet_test

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/raftnet"
)

// A node that was down while a member was added does not know that member, but may have to vote for it. It does so only
// if the candidate's log is ahead of its own, and it still casts only one vote in a term. All requests below are for
// the same term.
func TestVotesForUnknownCandidates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openCluster(t, 1)
		defer c.close()
		voter := c.leader()
		term := raftnet.Raft(voter.Node).CurrentTerm()
		last := raftnet.Raft(voter.Node).LastIndex()
		_, transport := raft.NewInmemTransport("candidates")
		transport.Connect("voter", voter.net.(*memTransport).InmemTransport)
		for _, test := range []struct {
			candidate           string
			lastTerm, lastIndex uint64
			granted             bool
		}{
			{candidate: "behind", lastTerm: term - 1, lastIndex: last + 1, granted: false},
			{candidate: "equal", lastTerm: term, lastIndex: last, granted: false},
			{candidate: "ahead", lastTerm: term + 1, lastIndex: last - 1, granted: true},
			// The vote has now been cast, so neither another stranger nor a known voter gets it.
			{candidate: "second", lastTerm: term + 1, lastIndex: last + 1, granted: false},
			{candidate: string(voter.id), lastTerm: term + 1, lastIndex: last + 1, granted: false},
		} {
			header := raft.RPCHeader{
				ProtocolVersion: raft.ProtocolVersionMax,
				ID:              []byte(test.candidate),
				Addr:            []byte(test.candidate),
			}
			request := raft.RequestVoteRequest{
				RPCHeader:          header,
				Term:               term + 2,
				LastLogTerm:        test.lastTerm,
				LastLogIndex:       test.lastIndex,
				LeadershipTransfer: true,
			}
			var response raft.RequestVoteResponse
			err := transport.RequestVote(voter.id, "voter", &request, &response)
			if err != nil || response.Granted != test.granted {
				t.Errorf("RequestVote(%s) = granted %v, %v; want granted %v",
					test.candidate, response.Granted, err, test.granted)
			}
		}
	})
}

// Every node is told that entry 2 is committed, but none has it, as if their disks were restored from old copies. Raft
// would elect one of them, so they must not campaign.
func TestNodeThatLacksCommittedEntriesIsNotElected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := openClusterWith(t, 3, func(cfg *raftnet.Config) { cfg.Committed = func() uint64 { return 2 } })
		defer c.close()
		time.Sleep(time.Minute)
		if leader := c.members[0].Leader(); leader != "" {
			t.Errorf("Leader() = %s, want none", leader)
		}
	})
}
