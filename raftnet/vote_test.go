package raftnet_test

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/raftnet"
)

// An unknown candidate needs a log that is ahead, and there is still one vote in a term.
func TestVotesForUnknownCandidates(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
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
			{"behind", term - 1, last + 1, false},
			{"equal", term, last, false},
			{"ahead", term + 1, last - 1, true},
			{"second", term + 1, last + 1, false},
			{string(voter.id), term + 1, last + 1, false},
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

// Only a quorum that was rolled back can elect a node that lacks committed entries.
func TestNodeThatLacksCommittedEntriesIsNotElected(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := openClusterWith(t, 3, func(cfg *raftnet.Config) { cfg.Committed = func() uint64 { return 2 } })
		defer c.close()
		time.Sleep(time.Minute)
		if leader := c.members[0].Leader(); leader != "" {
			t.Errorf("Leader() = %s, want none", leader)
		}
	})
}
