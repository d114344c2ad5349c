package raftnet_test

import (
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/raftnet"
)

// These tests check who campaigns when the leader l fails. A node learns from its pings whether a quorum has lost the
// leader, and then gives better candidates 100 ms to campaign first. Among equal followers, followers[0] is the best
// candidate, because it has the lowest name.
//
// afterExit is the time limit for a failover without any waiting, and afterSilence allows for one short timeout.
// failover_test.go describes the faults. A node that "abstains" votes but never campaigns, as if its disk were full.

// The best candidate cannot ping the other follower, so it never learns that it could win. The other follower must
// give it its turn, and then campaign.
func TestFailoverFallsBackToNextCandidate(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		c.net.reject(followers[0].id, followers[1].id)
		c.kill(l)
		began := time.Now()
		c.awaitFailover(l, afterSilence)
		if took := time.Since(began); took < 100*time.Millisecond {
			t.Errorf("failover to the next candidate took %v, want at least 100ms", took)
		}
	})
}

// One of four followers does not respond to pings. The other three are a quorum, and must not wait for it.
func TestFailoverDoesNotWaitForSilentNode(t *testing.T) {
	withIdleCluster(t, 5, func(t *testing.T, c *cluster, l *member, followers []*member) {
		c.isolate(followers[3])
		c.kill(l)
		c.awaitFailover(l, afterExit)
	})
}

// A node that has voted in a newer term does not campaign against the candidate it voted for.
func TestNodeThatHasVotedDoesNotCampaign(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		voter, other := followers[0], followers[1]

		// Request a vote in the name of other, which does not really campaign.
		header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte(other.id), Addr: []byte(other.id)}
		last := raftnet.Raft(other.Node).LastIndex()
		var vote raft.RequestVoteResponse
		request := &raft.RequestVoteRequest{
			RPCHeader:          header,
			Term:               l.Term() + 1,
			LastLogTerm:        l.Term(),
			LastLogIndex:       last,
			LeadershipTransfer: true,
		}
		require.NoError(t, other.net.RequestVote(voter.id, raft.ServerAddress(voter.id), request, &vote))
		require.True(t, vote.Granted)

		c.kill(l)
		time.Sleep(90 * time.Millisecond) // just under the 100 ms that an election is given
		if voter.events("campaigned") != 0 {
			t.Error("node campaigned after voting")
		}
		c.awaitFailover(l, afterSilence) // the fake election never completes, so a real one must follow
	})
}

// Failed elections can leave a voter several terms ahead, and it then rejects a campaign for a lower term. The
// candidate must skip past the voter's term, and so win its first election.
func TestCandidateOvertakesTermOfLeaderlessVoter(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		voter, candidate := followers[0], followers[1]
		voter.abstains.Store(true)
		c.kill(l)
		// A heartbeat with a higher term moves the voter to that term.
		ahead := &raft.AppendEntriesRequest{ProtocolVersion: 3, Term: l.Term() + 5}
		err := candidate.net.AppendEntries(voter.id, raft.ServerAddress(voter.id), ahead, &raft.AppendEntriesResponse{})
		require.NoError(t, err)
		require.Same(t, candidate, c.awaitFailover(l, afterSilence))
		require.Equal(t, 1, candidate.events("campaigned"), "elections")
	})
}

// muteTransport loses the vote requests of a node, whose pings and responses still arrive.
type muteTransport struct {
	raftnet.Transport
	muted *atomic.Bool
}

func (m muteTransport) RequestVote(
	id raft.ServerID, addr raft.ServerAddress, request *raft.RequestVoteRequest, response *raft.RequestVoteResponse,
) error {
	if m.muted.Load() {
		return errPartitioned
	}
	return m.Transport.RequestVote(id, addr, request, response)
}

// Only l can win an election: one follower abstains, and the vote requests of the other, mute, are lost. But mute keeps
// campaigning, and each attempt raises the term. l must still win within 5 s, and then stay the leader. The test is
// repeated with several disk latencies.
func TestFailoverSurvivesVoterThatKeepsCampaigning(t *testing.T) {
	for _, write := range []time.Duration{2 * time.Millisecond, 30 * time.Millisecond, 50 * time.Millisecond} {
		synctest.Test(t, func(t *testing.T) {
			muted := map[raft.ServerID]*atomic.Bool{"n0": {}, "n1": {}, "n2": {}}
			c := openClusterWith(t, 3, func(c *raftnet.Config) {
				c.Transport = muteTransport{c.Transport, muted[raft.ServerID(c.ID)]}
			})
			defer c.close()
			l := c.leader()
			abstainer, mute := c.others(l)[0], c.others(l)[1]
			slowDisks(write, c.members...)
			time.Sleep(3 * time.Second)
			abstainer.abstains.Store(true)
			muted[mute.id].Store(true)
			raftnet.Campaign(mute.Node)
			time.Sleep(5 * time.Second) // owners with the default TTL survive that
			term := l.Term()
			time.Sleep(10 * time.Second)
			c.assertStillLeader(l, term)
		})
	}
}

// A node that returns from a long partition immediately asks for pre-votes, raft's trial round of an election. The
// others refuse, because they have a leader. When that leader then fails, they must not wait for this node to take
// over.
func TestFailoverDoesNotWaitForNodeWithoutPreVotes(t *testing.T) {
	withIdleCluster(t, 5, func(t *testing.T, c *cluster, l *member, followers []*member) {
		header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte(followers[3].id), Addr: []byte(followers[3].id)}
		for _, f := range followers[:3] {
			request := &raft.RequestPreVoteRequest{RPCHeader: header, Term: l.Term() + 1}
			err := followers[3].net.RequestPreVote(f.id, raft.ServerAddress(f.id), request, &raft.RequestPreVoteResponse{})
			require.NoError(t, err)
		}
		c.kill(l)
		c.awaitFailover(l, afterExit)
	})
}

// The best candidate abstains. Its ping responses say so, and the next candidate must not wait for it.
func TestFailoverSkipsAbstainingNode(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		followers[0].abstains.Store(true)
		c.kill(l)
		if next := c.awaitFailover(l, afterExit); next != followers[1] {
			t.Errorf("leader = %s, want %s", next.id, followers[1].id)
		}
		if followers[0].events("campaigned") != 0 {
			t.Error("abstaining node campaigned")
		}
	})
}

func TestNonVoterDoesNotCampaign(t *testing.T) {
	withIdleCluster(t, 4, func(t *testing.T, c *cluster, l *member, followers []*member) {
		learner := followers[0]
		require.NoError(t, raftnet.Raft(l.Node).DemoteVoter(learner.id, 0, 0).Error())
		time.Sleep(time.Second)
		c.kill(l)
		if next := c.awaitFailover(l, afterExit); next == learner {
			t.Error("the learner leads")
		}
		if learner.events("campaigned") != 0 {
			t.Error("the learner has campaigned")
		}
	})
}

// The leader dies while the addition of a member is in only one follower's log. The failover must not be delayed: like
// raft, each node counts votes by its latest list of members, whether or not that is committed.
func TestFailoverWhileTheMembersChange(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		ahead, behind := followers[0], followers[1]
		c.net.mu.Lock()
		c.net.cut[link{l.id, behind.id}] = true // behind does not get the change
		c.net.cut[link{ahead.id, l.id}] = true  // ahead gets it, but cannot acknowledge it
		c.net.mu.Unlock()
		before := raftnet.Raft(ahead.Node).LastIndex()
		raftnet.Raft(l.Node).AddNonvoter("n9", "n9", 0, 0)
		for raftnet.Raft(ahead.Node).LastIndex() == before {
			time.Sleep(time.Millisecond)
		}
		c.kill(l)
		c.awaitFailover(l, afterExit)
	})
}

// A new leader can serve only after it has "opened" its term, by committing a first entry. A slow disk delays that
// here. Requests that arrive in between must wait, and then succeed.
func TestRequestsWaitUntilTermIsOpened(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		next := followers[0]
		slowDisks(10*time.Millisecond, next)
		c.kill(l)
		for !next.Elected() {
			time.Sleep(time.Millisecond)
		}
		done := make(chan error, 1)
		confirmed := make(chan error, 1)
		go func() {
			_, err := next.do(acquire("k", "o", time.Hour))
			done <- err
		}()
		go func() { confirmed <- next.ConfirmLeadership(t.Context()) }()
		synctest.Wait()
		if next.IsLeader() || len(done) != 0 || len(confirmed) != 0 {
			t.Error("request returned before the term was opened")
		}
		assert.NoError(t, errors.Join(<-done, <-confirmed))
	})
}
