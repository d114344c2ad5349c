package raftnet_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/raftnet"
)

// In these tests the leader fails while a follower is degraded, or shortly afterwards.
//
// l is the first leader. afterExit, afterSilence and stallFailover are the usual times for replacing a leader
// that has exited, fallen silent or stalled. Among equal followers, followers[0] campaigns first.

// One node suffers a series of ever longer faults, and recovers from each. They must not raise the detector's
// thresholds: when the leader then fails for good, it is replaced as fast as usual.
func TestFailoverIgnoresEarlierFaults(t *testing.T) {
	faults := []struct {
		name   string
		inject func(*cluster, *member) (heal func())
		limit  time.Duration
	}{
		{"stall", func(_ *cluster, m *member) func() { return m.log.hang() }, stallFailover},
		{"pause", func(c *cluster, m *member) func() {
			var links []link
			for _, other := range c.others(m) {
				links = append(links, link{m.id, other.id}, link{other.id, m.id})
			}
			return c.net.hold(links...)
		}, afterSilence + afterExit},
	}
	for _, earlier := range faults {
		for _, last := range faults {
			for i, victim := range []string{"leader", "follower"} {
				t.Run(fmt.Sprintf("%s after %ss of the %s", last.name, earlier.name, victim), func(t *testing.T) {
					withIdleCluster(t, 3, func(_ *testing.T, c *cluster, l *member, followers []*member) {
						for length := 250 * time.Millisecond; length < 6*time.Second; length = length * 5 / 3 {
							time.AfterFunc(length, earlier.inject(c, []*member{l, followers[0]}[i]))
							time.Sleep(length + 600*time.Millisecond)
						}
						l = c.leader()
						defer last.inject(c, l)()
						c.awaitFailover(l, last.limit)
					})
				})
			}
		}
	}
}

func TestHungLeaderIsReplacedByFollowersWithSlowDisks(t *testing.T) {
	withIdleCluster(t, 3, func(_ *testing.T, c *cluster, l *member, followers []*member) {
		const write = 500 * time.Millisecond
		slowDisks(write, followers...)
		defer l.log.hang()()
		c.awaitFailover(l, stallFailover+12*write)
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
		term := l.Term()
		blocked := make(chan struct{})
		raftnet.Raft(followers[1].Node).RegisterObserver(raft.NewObserver(nil, false, func(*raft.Observation) bool { <-blocked; return false }))
		c.kill(l)
		time.Sleep(4 * time.Second)
		close(blocked)
		if terms := c.awaitFailover(l, afterSilence).Term() - term; terms > 7 {
			t.Errorf("the failover took %d terms, want at most 7", terms)
		}
	})
}
