package raftnet_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/raftnet"
	"github.com/leasenode/leasenode/raftnet/internal/failover"
)

// In these tests the leader fails while a follower is degraded, or shortly afterwards.
//
// l is the first leader, and c.awaitFailover(l, limit) fails the test unless another node leads within limit. The
// limits afterExit, afterSilence and stallFailover are the longest times for replacing a leader that has exited, has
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
		{name: "pause", inject: holdAllLinks, limit: afterSilence},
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

// This checks the relation at [failover.MaxCPUDelay]. The leader has earned the greatest allowance, and fails at
// various points between two pings.
func TestFailoverFitsTheDeadlineOfAProxy(t *testing.T) {
	const (
		ttl      = protocol.ProxyTTL
		interval = ttl / protocol.ProxyRenewalsPerTTL * 11 / 10 // with the holder's jitter
		survived = ttl - ttl/protocol.ProxyMarginShare - interval - ttl/raftnet.SessionLingerShare
	)
	const election = 100 * time.Millisecond // for its writes and round trips, which take no time here
	limit := survived - election - interval // the next renewal can begin a whole interval after the election

	faults := map[string]memberFault{
		"silence":   holdAllLinks,
		"hung disk": stallDisk,
		"hung disk, then silence": func(c *cluster, l *member) func() {
			resume := stallDisk(c, l)
			time.AfterFunc(time.Second, func() { c.isolate(l) })
			return resume
		},
	}
	for name, inject := range faults {
		for phase := time.Millisecond; phase < 100*time.Millisecond; phase += 49 * time.Millisecond {
			t.Run(fmt.Sprint(name, " at ", phase), func(t *testing.T) {
				withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, _ []*member) {
					time.Sleep(phase)
					defer keepCPUDelayAtItsLimit(t, l)()
					heal := inject(c, l)
					defer heal()
					go func() { _ = l.Tick(t.Context()) }() // stands for the renewal
					c.awaitFailover(l, limit)
				})
			})
		}
	}
}

// keepCPUDelayAtItsLimit makes m report the greatest CPU delay, until stop is called.
func keepCPUDelayAtItsLimit(t *testing.T, m *member) (stop func()) {
	ctx, cancel := context.WithCancel(t.Context())
	var recorder sync.WaitGroup
	recorder.Go(func() {
		for ; ctx.Err() == nil; time.Sleep(time.Millisecond) {
			raftnet.RecordCPUDelay(m.Node, time.Minute)
		}
	})
	time.Sleep(time.Second)
	require.InEpsilon(t, failover.MaxCPUDelay, m.Health().CPUDelay, 0.01)
	require.NoError(t, m.Tick(t.Context())) // a commit, from which a stall counts
	return func() {
		cancel()
		recorder.Wait()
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

// Both followers need 500 ms for each write. They must still win an election. At worst, that adds fourteen writes:
//
//	4  the leader's extra time, which is four times a follower's test write
//	2  a write in progress, at the candidate and at the voter
//	4  the term and the vote, at each of them
//	4  the two entries that open the term, at each of them
func TestHungLeaderIsReplacedByFollowersWithSlowDisks(t *testing.T) {
	withIdleCluster(t, 3, func(_ *testing.T, c *cluster, l *member, followers []*member) {
		const write = 500 * time.Millisecond
		slowDisks(write, followers...)
		resume := l.log.hang()
		defer resume()
		c.awaitFailover(l, stallFailover+14*write)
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
