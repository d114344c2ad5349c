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

	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/raftnet"
)

// These tests check who campaigns when the leader l fails. Among equal followers, followers[0] is the best
// candidate, because it has the lowest name. afterExit is the time limit for a failover without any waiting,
// and afterSilence allows for one short timeout.

// The best candidate is leaderless, but its outgoing pings are dropped.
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

// A stopped node does not respond to pings; the reports of a quorum are enough.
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
		c.awaitFailover(l, afterSilence) // that candidate does not take over
	})
}

// A voter whose own elections keep failing would otherwise reject every candidate for its term.
func TestCandidateOvertakesTermOfLeaderlessVoter(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		voter, candidate := followers[0], followers[1]
		voter.abstains.Store(true)
		c.kill(l)
		ahead := &raft.AppendEntriesRequest{RPCHeader: raft.RPCHeader{ProtocolVersion: 3}, Term: l.Term() + 5}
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

// Only one node can win, and its elections alternate with those of a voter that cannot.
func TestFailoverSurvivesVoterThatKeepsCampaigning(t *testing.T) {
	for _, write := range []time.Duration{2 * time.Millisecond, 30 * time.Millisecond, 50 * time.Millisecond} {
		bubble.Test(t, func(t *testing.T) {
			muted := map[raft.ServerID]*atomic.Bool{"n0": {}, "n1": {}, "n2": {}}
			c := openClusterWith(t, 3, func(c *raftnet.Config) {
				c.Transport = muteTransport{c.Transport, muted[raft.ServerID(c.ID)]}
			})
			defer c.close()
			l := c.leader()
			full, mute := c.others(l)[0], c.others(l)[1]
			slowDisks(write, c.members...)
			time.Sleep(3 * time.Second)
			full.abstains.Store(true)
			muted[mute.id].Store(true)
			raftnet.Campaign(mute.Node)
			time.Sleep(5 * time.Second) // owners with the default TTL survive that
			term := l.Term()
			time.Sleep(10 * time.Second)
			c.assertStillLeader(l, term)
		})
	}
}

// A node that was isolated for long requests pre-votes immediately. It does not get them, and that
// does not delay the others.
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

// A node that cannot write its log does not campaign. It reports that, so the others
// do not wait for it.
func TestFailoverSkipsAbstainingNode(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		followers[0].abstains.Store(true)
		c.kill(l)
		if next := c.awaitFailover(l, afterExit); next != followers[1] {
			t.Errorf("leader = %s, want %s", next.id, followers[1].id)
		}
		if full := followers[0]; full.events("campaigned") != 0 {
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

// Like raft, the poll uses the latest configuration, committed or not.
func TestFailoverWhileTheMembersChange(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		ahead, behind := followers[0], followers[1]
		c.net.mu.Lock() // ahead gets the change, but cannot acknowledge it
		c.net.cut[link{l.id, behind.id}], c.net.cut[link{ahead.id, l.id}] = true, true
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

// Requests to a node that is elected, but has not opened its term yet, wait until it has.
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
