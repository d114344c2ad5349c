package raftnet_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"
)

// These tests cover the failure detector, which replaces a failed leader long before raft's own election timeout. Each
// node pings the others. A follower "suspects" a leader that does not respond, and campaigns once a quorum agrees.
//
// The tests run on a fake clock, and inject these faults:
//
//	c.kill(m)               m's process exits, so its connections close
//	c.isolate(m)            all messages to and from m are silently lost
//	c.sever(from, to)       the messages of one direction are silently lost
//	c.net.reject(from, to)  the ping connections that from dials are refused, but raft's messages still arrive

// The time limits for a failover are worst cases of the detector's schedule. Writes and round trips take no time here.
const (
	// nextPing is the longest time until a follower pings the leader, and notices its latest commit: leaderPingInterval,
	// and a tenth more by wakeup.Delay.
	nextPing = 110 * time.Millisecond
	// afterSuspicion applies once a quorum suspects the leader. The best candidate may have been leaderless for a while,
	// and so learns of that quorum after up to leaderlessPingInterval. It then waits for pollGrace, and c.leader looks
	// every millisecond.
	afterSuspicion = (50 + 20 + 1) * time.Millisecond

	// afterExit applies if the leader's process has exited. All followers notice that together, after two redialDelays,
	// and poll every burstPingInterval. With pollGrace, that is 27 ms. Waiting for another candidate would add 100 ms.
	afterExit = 50 * time.Millisecond
	// afterSilence applies if the leader has stopped responding, which is tolerated for Tuning.MinSilence.
	afterSilence = nextPing + 300*time.Millisecond + afterSuspicion
)

// events returns how often the failure detector of m has counted an event.
func (m *member) events(event string) int {
	families, err := m.registry.Gather()
	if err != nil {
		panic(err)
	}
	for _, family := range families {
		for _, metric := range family.GetMetric() {
			if family.GetName() == "leasenode_failover_events_total" && metric.GetLabel()[0].GetValue() == event {
				return int(metric.GetCounter().GetValue())
			}
		}
	}
	return 0
}

// withIdleCluster runs a test on a cluster of n that has been quiet for a while. l is the leader, and
// followers are in the order of their names. One lease is held, so the leader commits a "tick" of the
// cluster clock every second.
func withIdleCluster(t *testing.T, n int, test func(t *testing.T, c *cluster, l *member, followers []*member)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := openCluster(t, n)
		defer c.close()
		defer c.heal()
		l := c.leader()
		l.mustDo(t, acquire("before", "o", time.Hour))
		time.Sleep(5200 * time.Millisecond) // between two ticks, so that the logs are equal
		test(t, c, l, c.others(l))
	})
}

// awaitFailover waits for a leader other than l. It checks that the failover took at most limit.
func (c *cluster) awaitFailover(l *member, limit time.Duration) *member {
	c.t.Helper()
	began := time.Now()
	next := c.leader(l)
	if took := time.Since(began); took > limit {
		c.t.Errorf("failover to %s took %v, want at most %v", next.id, took, limit)
	}
	return next
}

// assertStillLeader checks that l is still the leader of the term, and that there was no election.
func (c *cluster) assertStillLeader(l *member, term uint64) {
	c.t.Helper()
	if !l.IsLeader() || l.Term() != term {
		c.t.Errorf("%s led term %d; now term %d, leading: %v; want the same leader and term",
			l.id, term, l.Term(), l.IsLeader())
	}
	if _, err := l.do(acquire(fmt.Sprint(time.Now()), "o", time.Hour)); err != nil {
		c.t.Error(err)
	}
}

func TestFailedLeaderIsReplacedInOneTerm(t *testing.T) {
	for name, failure := range map[string]struct {
		inject func(*cluster, *member)
		limit  time.Duration
	}{
		"exited": {(*cluster).kill, afterExit},
		"silent": {(*cluster).isolate, afterSilence},
		"sends but cannot receive": {func(c *cluster, l *member) {
			for _, f := range c.others(l) {
				c.sever(f, l)
			}
		}, afterSilence},
	} {
		for _, n := range []int{3, 5} {
			t.Run(fmt.Sprint(name, n), func(t *testing.T) {
				withIdleCluster(t, n, func(t *testing.T, c *cluster, l *member, _ []*member) {
					term := l.Term()
					failure.inject(c, l)
					next := c.awaitFailover(l, failure.limit)
					time.Sleep(10 * time.Second)
					c.assertStillLeader(next, term+1)
					if next.events("suspected") != 1 || next.events("campaigned") != 1 {
						t.Errorf("events: suspected %d, campaigned %d; want 1 each",
							next.events("suspected"), next.events("campaigned"))
					}
				})
			})
		}
	}
}

func TestFirstLeaderIsElectedWithoutWaitingForTimeout(t *testing.T) {
	for _, n := range []int{1, 3, 5} {
		synctest.Test(t, func(t *testing.T) {
			c := openCluster(t, n)
			defer c.close()
			c.awaitFailover(nil, afterExit)
		})
	}
}

// All nodes are isolated for longer than raft's election timeout, so they become candidates. A candidate ignores raft's
// request to campaign now (TimeoutNow). A leader must still be elected promptly when the network heals.
func TestLeaderIsElectedAsSoonAsQuorumIsBack(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, _ []*member) {
		term := l.Term()
		for _, m := range c.members {
			c.isolate(m)
		}
		time.Sleep(21 * time.Second)
		if l.Term() != term {
			t.Errorf("an isolated node has raised its term from %d to %d", term, l.Term())
		}
		c.heal()
		c.awaitFailover(nil, afterSilence)
	})
}

// A minority cannot ping the leader. It suspects the leader, but starts no election.
func TestFailoverRequiresQuorum(t *testing.T) {
	for _, n := range []int{3, 5} {
		withIdleCluster(t, n, func(t *testing.T, c *cluster, l *member, followers []*member) {
			term := l.Term()
			for _, f := range followers[:n/2] {
				c.net.reject(f.id, l.id)
			}
			time.Sleep(4 * time.Second)
			c.heal()
			time.Sleep(time.Second)
			if f := followers[0]; f.events("suspected") != 1 || f.events("recovered") != 1 {
				t.Errorf("events: suspected %d, recovered %d; want 1 each",
					f.events("suspected"), f.events("recovered"))
			}
			c.assertStillLeader(l, term)
		})
	}
}

// In virtual time the leader is never slow, so any suspicion is a false alarm.
func TestFollowerRestartRaisesNoSuspicion(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		term := l.Term()
		for _, downtime := range []time.Duration{0, afterSilence, 3 * l.config.Tuning.ElectionTimeout} {
			for _, f := range followers {
				c.restart(f, downtime)
				time.Sleep(2 * l.config.Tuning.ElectionTimeout)
				require.Equal(t, l.fsm.Keys(), f.fsm.Keys(), "keys at %s after %v of downtime", f.id, downtime)
				for _, m := range c.members {
					require.Zero(t, m.events("suspected")+m.events("handed_over"), "alarms at %s after %s was down for %v", m.id, f.id, downtime)
				}
				c.assertStillLeader(l, term)
			}
		}
	})
}

func TestConnectionResetsCauseNoElection(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		term := l.Term()
		for range 100 {
			c.net.reset(followers[0].id, l.id)
			c.net.reset(followers[1].id, l.id)
			time.Sleep(37 * time.Millisecond)
		}
		c.assertStillLeader(l, term)
	})
}

// A leader that has stepped down, or was restarted, still responds to pings. Its response says that it no longer leads,
// so the followers must replace it without waiting for a timeout.
func TestLeaderThatHasSteppedDownIsReplaced(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		l.abstains.Store(true) // keeps it from campaigning again
		// A heartbeat from another node makes the leader step down, without a new term.
		request := &raft.AppendEntriesRequest{ProtocolVersion: 3, Term: l.Term()}
		err := followers[0].net.AppendEntries(l.id, raft.ServerAddress(l.id), request, &raft.AppendEntriesResponse{})
		require.NoError(t, err)
		c.awaitFailover(l, nextPing+afterSuspicion)
	})
}

// Of the nodes that find the leader gone, the one with the most complete log campaigns,
// regardless of its name.
func TestFailoverPrefersMostCompleteLog(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		behind, ahead := followers[0], followers[1]
		c.sever(l, behind)
		l.mustDo(t, acquire("k", "o", time.Hour))
		c.kill(l)
		if next := c.awaitFailover(l, afterExit); next != ahead || behind.events("campaigned") != 0 {
			t.Errorf("%s is the leader; the lagging node campaigned %d times; want %s and 0",
				next.id, behind.events("campaigned"), ahead.id)
		}
	})
}
