package raftnet_test

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/raftnet"
)

// In these tests the leader fails while a follower is degraded, or shortly afterwards.

func TestFailoverIgnoresPastFollowerStall(t *testing.T) {
	withIdleCluster(t, 3, func(_ *testing.T, c *cluster, l *member, followers []*member) {
		resume := followers[0].log.hang()
		time.Sleep(9 * time.Second)
		resume()
		time.Sleep(5 * time.Second)
		defer l.log.hang()()
		c.awaitFailover(l, 3*time.Second)
	})
}

func TestFailoverSkipsVoterWithSlowDisk(t *testing.T) {
	withIdleCluster(t, 5, func(_ *testing.T, c *cluster, l *member, followers []*member) {
		slowDisks(100*time.Millisecond, followers[0])
		time.Sleep(3 * time.Second)
		c.kill(l)
		c.awaitFailover(l, afterExit)
	})
}

func TestDistantVoterDoesNotDelayNextCandidate(t *testing.T) {
	withIdleCluster(t, 5, func(_ *testing.T, c *cluster, l *member, followers []*member) {
		c.setRoundTrip(time.Second, followers[3])
		time.Sleep(4 * time.Second)
		for _, f := range followers[1:] {
			c.net.reject(followers[0].id, f.id) // the best candidate cannot poll
		}
		c.kill(l)
		c.awaitFailover(l, afterSilence)
	})
}

// Restoring a snapshot blocks the main loop. Each election meanwhile would cost the voter two writes later.
func TestElectionsDoNotPileUpAtABlockedVoter(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		term, blocked := l.Term(), make(chan struct{})
		raftnet.Raft(followers[1].Node).RegisterObserver(raft.NewObserver(nil, false, func(*raft.Observation) bool { <-blocked; return false }))
		c.kill(l)
		time.Sleep(4 * time.Second)
		close(blocked)
		if terms := c.awaitFailover(l, afterSilence).Term() - term; terms > 7 {
			t.Errorf("the failover took %d terms, want at most 7", terms)
		}
	})
}
