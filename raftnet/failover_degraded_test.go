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
// l is the first leader, and c.awaitFailover(l, limit) fails the test unless another node leads within limit. The
// limits afterExit, afterSilence and stallFailover are the usual times for replacing a leader that has exited, has
// stopped responding, or has a hung disk. Followers campaign one at a time, and among equals followers[0] goes first.

// One node suffers a series of ever longer faults, and recovers from each. The failure detector must not get used to
// such delays: when the leader then fails for good, it must be replaced as fast as usual.
func TestFailoverIgnoresEarlierFaults(t *testing.T) {
	faults := []struct {
		name   string
		inject memberFault
		limit  time.Duration
	}{
		{name: "stall", inject: stallDisk, limit: stallFailover},
		{name: "pause", inject: holdAllLinks, limit: afterSilence + afterExit},
	}
	for _, earlier := range faults {
		for _, last := range faults {
			for _, role := range []string{"leader", "follower"} {
				t.Run(fmt.Sprintf("%s after %ss of the %s", last.name, earlier.name, role), func(t *testing.T) {
					withIdleCluster(t, 3, func(_ *testing.T, c *cluster, l *member, followers []*member) {
						victim := l
						if role == "follower" {
							victim = followers[0]
						}
						injectEverLonger(c, victim, earlier.inject)

						l = c.leader()
						heal := last.inject(c, l)
						defer heal()
						c.awaitFailover(l, last.limit)
					})
				})
			}
		}
	}
}

// A memberFault makes a member fail until heal is called.
type memberFault func(*cluster, *member) (heal func())

func stallDisk(_ *cluster, m *member) (heal func()) { return m.log.hang() }

// holdAllLinks holds back the messages from and to m, as if its process were paused.
func holdAllLinks(c *cluster, m *member) (heal func()) {
	var links []link
	for _, other := range c.others(m) {
		links = append(links, link{m.id, other.id}, link{other.id, m.id})
	}
	return c.net.hold(links...)
}

// injectEverLonger repeats a fault, each time for two thirds longer.
func injectEverLonger(c *cluster, victim *member, inject memberFault) {
	const recovery = 600 * time.Millisecond
	for length := 250 * time.Millisecond; length < 6*time.Second; length = length * 5 / 3 {
		heal := inject(c, victim)
		time.AfterFunc(length, heal)
		time.Sleep(length + recovery)
	}
}

// Both followers need 500 ms for each write. They must still win an election, with an allowance for twelve writes.
func TestHungLeaderIsReplacedByFollowersWithSlowDisks(t *testing.T) {
	withIdleCluster(t, 3, func(_ *testing.T, c *cluster, l *member, followers []*member) {
		const write = 500 * time.Millisecond
		slowDisks(write, followers...)
		resume := l.log.hang()
		defer resume()
		c.awaitFailover(l, stallFailover+12*write)
	})
}

// The follower that would campaign first has a slow disk. The failover must be as fast as without it.
func TestFailoverSkipsVoterWithSlowDisk(t *testing.T) {
	withIdleCluster(t, 5, func(_ *testing.T, c *cluster, l *member, followers []*member) {
		slowDisks(100*time.Millisecond, followers[0])
		time.Sleep(3 * time.Second)
		c.kill(l)
		c.awaitFailover(l, afterExit)
	})
}

// The first candidate cannot reach the other followers, so the next one has to take over. It must not wait longer for
// its turn just because another follower is a second away.
func TestDistantVoterDoesNotDelayNextCandidate(t *testing.T) {
	withIdleCluster(t, 5, func(_ *testing.T, c *cluster, l *member, followers []*member) {
		c.setRoundTrip(time.Second, followers[3])
		time.Sleep(4 * time.Second)
		for _, f := range followers[1:] {
			c.net.reject(followers[0].id, f.id) // refuses connections in that direction
		}
		c.kill(l)
		c.awaitFailover(l, afterSilence)
	})
}

// The leader dies while raft's main loop at one follower is blocked for 4 s, as it is while restoring a snapshot. The
// other follower needs that vote, and must not keep starting elections meanwhile. Each would leave a request queued at
// the blocked follower, and cost it two disk writes before it could get to the current one.
func TestElectionsDoNotPileUpAtABlockedVoter(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		term := l.Term()
		blocked := make(chan struct{})
		blockMainLoop := func(*raft.Observation) bool { // raft calls an observer's filter from that loop
			<-blocked
			return false
		}
		raftnet.Raft(followers[1].Node).RegisterObserver(raft.NewObserver(nil, false, blockMainLoop))
		c.kill(l)
		time.Sleep(4 * time.Second)
		close(blocked)
		if terms := c.awaitFailover(l, afterSilence).Term() - term; terms > 7 {
			t.Errorf("the failover took %d terms, want at most 7", terms)
		}
	})
}
