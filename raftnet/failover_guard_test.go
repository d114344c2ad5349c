package raftnet_test

import (
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/raftnet"
)

// The best candidate is leaderless, but its own pings reach nobody.
func TestTheNextCampaignsIfTheBestDoesNot(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		c.net.reject(followers[0].id, followers[1].id)
		c.die(l)
		began := time.Now()
		c.succeeded(l, afterSilence)
		if took := time.Since(began); took < 100*time.Millisecond {
			t.Errorf("it did not wait: %v", took)
		}
	})
}

// A stopped node does not respond to pings; the reports of a majority are enough.
func TestASilentNodeDelaysNobody(t *testing.T) {
	inBubble(t, 5, func(t *testing.T, c *cluster, l *member, followers []*member) {
		c.isolate(followers[3])
		c.die(l)
		c.succeeded(l, atOnce)
	})
}

// A node that has voted in a newer term does not stand against the candidate it voted for.
func TestANodeThatHasVotedDoesNotCampaign(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		voter, other := followers[0], followers[1]
		header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte(other.id), Addr: []byte(other.id)}
		last := raftnet.Raft(other.Node).LastIndex()
		var vote raft.RequestVoteResponse
		if err := other.net.RequestVote(voter.id, raft.ServerAddress(voter.id), &raft.RequestVoteRequest{RPCHeader: header, Term: l.Term() + 1, LastLogTerm: l.Term(), LastLogIndex: last, LeadershipTransfer: true}, &vote); err != nil || !vote.Granted {
			t.Fatal(vote, err)
		}
		c.die(l)
		time.Sleep(90 * time.Millisecond)
		if voter.events("campaigned") != 0 {
			t.Error("it has stood for election")
		}
		c.succeeded(l, afterSilence) // that candidate does not take over
	})
}

// A node that was isolated for long requests pre-votes at once. It does not get them, and that
// does not delay the others.
func TestANodeWithoutPreVotesDelaysNobody(t *testing.T) {
	inBubble(t, 5, func(t *testing.T, c *cluster, l *member, followers []*member) {
		header := raft.RPCHeader{ProtocolVersion: 3, ID: []byte(followers[3].id), Addr: []byte(followers[3].id)}
		for _, f := range followers[:3] {
			if err := followers[3].net.RequestPreVote(f.id, raft.ServerAddress(f.id), &raft.RequestPreVoteRequest{RPCHeader: header, Term: l.Term() + 1}, &raft.RequestPreVoteResponse{}); err != nil {
				t.Fatal(err)
			}
		}
		c.die(l)
		c.succeeded(l, atOnce)
	})
}

// A node that cannot write its log does not stand for election. It reports that, so the others
// do not wait for it.
func TestAnAbstainingNodeLeavesTheElectionToOthers(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		followers[0].abstains.Store(true)
		c.die(l)
		if next := c.succeeded(l, atOnce); next != followers[1] {
			t.Errorf("%s leads", next.id)
		}
		if full := followers[0]; full.events("campaigned") != 0 {
			t.Error("the full node stood for election")
		}
	})
}

func TestANonVoterDoesNotCampaign(t *testing.T) {
	inBubble(t, 4, func(t *testing.T, c *cluster, l *member, followers []*member) {
		learner := followers[0]
		if err := raftnet.Raft(l.Node).DemoteVoter(learner.id, 0, 0).Error(); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Second)
		c.die(l)
		if next := c.succeeded(l, atOnce); next == learner {
			t.Error("the learner leads")
		}
		if learner.events("campaigned") != 0 {
			t.Error("the learner has campaigned")
		}
	})
}

// Like raft, the poll uses the latest configuration, committed or not.
func TestFailoverWhileTheMembersChange(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		ahead, behind := followers[0], followers[1]
		c.net.mu.Lock() // ahead gets the change, but cannot acknowledge it
		c.net.cut[link{l.id, behind.id}], c.net.cut[link{ahead.id, l.id}] = true, true
		c.net.mu.Unlock()
		before := raftnet.Raft(ahead.Node).LastIndex()
		raftnet.Raft(l.Node).AddNonvoter("n9", "n9", 0, 0)
		for raftnet.Raft(ahead.Node).LastIndex() == before {
			time.Sleep(time.Millisecond)
		}
		c.die(l)
		c.succeeded(l, atOnce)
	})
}

// Requests to a node that is elected, but has not opened its term yet, wait until it has.
func TestAnElectedNodeHoldsWhatComes(t *testing.T) {
	inBubble(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		next := followers[0]
		slowDisks(10*time.Millisecond, next)
		c.die(l)
		for !next.Elected() {
			time.Sleep(time.Millisecond)
		}
		done, confirmed := make(chan error, 1), make(chan error, 1)
		go func() {
			_, err := next.do(acquire("k", "o", time.Hour))
			done <- err
		}()
		go func() { confirmed <- next.ConfirmLeadership(t.Context()) }()
		synctest.Wait()
		if next.IsLeader() || len(done) != 0 || len(confirmed) != 0 {
			t.Error("it did not wait")
		}
		if err := errors.Join(<-done, <-confirmed); err != nil {
			t.Error(err)
		}
	})
}
