package raftnet_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/failback"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// handoverSlack is how much longer than its wait a handover may take: the leader must notice that the voter is fit.
const handoverSlack = 2 * time.Second

// preferenceCluster is a cluster with priorities, and the log of all its nodes.
type preferenceCluster struct {
	*cluster
	log logtest.Buffer
}

// withPriorities runs a test on a cluster with one member for each priority. The first member has just become the leader.
func withPriorities(t *testing.T, priorities []int, test func(t *testing.T, c *preferenceCluster)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		c := &preferenceCluster{}
		c.cluster = openClusterWith(t, len(priorities), func(config *raftnet.Config) {
			config.Priority = priorities[config.ID[1]-'0']
			config.Logger = hclog.New(&hclog.LoggerOptions{Output: &c.log})
		})
		defer c.close()
		defer c.heal()
		first := c.members[0]
		if l := c.leader(); l != first {
			require.NoError(t, l.ChangeMember(t.Context(), lease.MemberChange{Action: lease.MemberTransfer, ID: "n0"}))
			c.awaitLeader(first, time.Second)
		}
		test(t, c)
	})
}

// awaitLeader waits until m leads, and returns how long that took.
func (c *preferenceCluster) awaitLeader(m *member, limit time.Duration) time.Duration {
	c.t.Helper()
	began := time.Now()
	for !m.IsLeader() {
		require.Less(c.t, time.Since(began), limit, "%s does not lead", m.id)
		time.Sleep(10 * time.Millisecond)
	}
	return time.Since(began)
}

func TestPreferredLeaderTakesOverOnce(t *testing.T) {
	withPriorities(t, []int{0, 1, 2}, func(t *testing.T, c *preferenceCluster) {
		l, preferred := c.members[0], c.members[2]
		term := l.Term()
		took := c.awaitLeader(preferred, failback.MinWait+handoverSlack)
		require.Greater(t, took, failback.MinWait-time.Second)
		c.write(2 * failback.MinWait)
		c.assertStillLeader(preferred, term+1)
		require.Equal(t, 1, l.events("handed_over_priority"))
		require.Zero(t, l.events("handed_over"))
		require.Contains(t, c.log.String(), "transferring leadership to a voter with a higher priority: to=n2 priority=2")
	})
}

func TestPreferredLeaderNeedsAHigherPriority(t *testing.T) {
	withPriorities(t, []int{5, 5, 0}, func(t *testing.T, c *preferenceCluster) {
		term := c.members[0].Term()
		time.Sleep(2 * failback.MinWait)
		c.assertStillLeader(c.members[0], term)
		require.NotContains(t, c.log.String(), "priority")
	})
}

// Once the voter is fit, it must take over even if the cluster is idle.
func TestPreferredLeaderMustBeFit(t *testing.T) {
	for reason, inject := range map[string]func(*preferenceCluster, *member) (repair func()){
		"it does not respond": func(c *preferenceCluster, m *member) func() {
			c.isolate(m)
			return c.heal
		},
		"it is starting, is stalled, or cannot write its log": func(_ *preferenceCluster, m *member) func() {
			m.abstains.Store(true)
			return func() { m.abstains.Store(false) }
		},
		"its disk is much slower": func(_ *preferenceCluster, m *member) func() {
			slowDisks(30*time.Millisecond, m)
			return func() { slowDisks(0, m) }
		},
		"it has not caught up": func(c *preferenceCluster, _ *member) func() {
			// Pings and the third voter are unaffected.
			toPreferred := c.members[0].net.(*memTransport)
			toPreferred.Disconnect("n2")
			return func() { toPreferred.Connect("n2", c.members[2].net.(*memTransport).InmemTransport) }
		},
	} {
		t.Run(reason, func(t *testing.T) {
			withPriorities(t, []int{0, 0, 1}, func(t *testing.T, c *preferenceCluster) {
				l, preferred := c.members[0], c.members[2]
				time.Sleep(time.Second) // the leader learns the priority
				term := l.Term()
				repair := inject(c, preferred)
				for range 2 * failback.MinWait / time.Second {
					require.NoError(t, l.Tick(t.Context()))
					time.Sleep(time.Second)
				}
				require.Equal(t, term, l.Term())
				require.Zero(t, l.events("handed_over_priority"))
				require.Contains(t, c.log.String(), `to=n2 priority=1 reason="`+reason)
				repair()
				require.GreaterOrEqual(t, c.awaitLeader(preferred, 3*failback.MinWait), failback.MinWait)
			})
		})
	}
}

// The preferred voter reaches only the leader, so it cannot win an election.
func TestPreferredLeaderMustReachAQuorum(t *testing.T) {
	withPriorities(t, []int{0, 0, 0, 0, 1}, func(t *testing.T, c *preferenceCluster) {
		l, preferred := c.members[0], c.members[4]
		for _, other := range c.members[1:4] {
			c.sever(preferred, other)
			c.sever(other, preferred)
		}
		term := l.Term()
		time.Sleep(failback.MinWait + handoverSlack)
		c.assertStillLeader(l, term)
		require.Contains(t, c.log.String(), "it does not reach a quorum")
		c.heal()
		c.awaitLeader(preferred, 2*failback.MinWait)
	})
}

// Each disk is about as fast as that of the next lower priority, but n2 would step aside for n0. If n2 were chosen, the
// leadership would circle.
func TestPreferredLeaderIsComparedWithTheFastestVoter(t *testing.T) {
	withPriorities(t, []int{0, 1, 2}, func(t *testing.T, c *preferenceCluster) {
		slowDisks(time.Millisecond, c.members[0])
		slowDisks(7*time.Millisecond, c.members[1])
		slowDisks(20*time.Millisecond, c.members[2])
		term := c.members[0].Term()
		c.write(2 * (failback.MinWait + handoverSlack))
		c.assertStillLeader(c.members[1], term+1)
	})
}

// Nothing shows that the disk of an idle voter hangs, until the leader tests it.
func TestPreferredLeaderMustStoreAnEntry(t *testing.T) {
	withPriorities(t, []int{0, 0, 1}, func(t *testing.T, c *preferenceCluster) {
		l := c.members[0]
		time.Sleep(time.Second)
		term := l.Term()
		resume := c.members[2].log.hang()
		defer resume()
		time.Sleep(failback.MinWait + handoverSlack)
		c.assertStillLeader(l, term)
		require.Contains(t, c.log.String(), "does not store new entries")
	})
}

func TestPreferredLeaderThatKeepsFailingWaitsLonger(t *testing.T) {
	withPriorities(t, []int{1, 0, 2}, func(t *testing.T, c *preferenceCluster) {
		preferred := c.members[2]
		c.members[1].abstains.Store(true) // so the same leader counts all handovers
		for _, wait := range []time.Duration{failback.MinWait, 2 * failback.MinWait, 4 * failback.MinWait} {
			require.Greater(t, c.awaitLeader(preferred, wait+2*handoverSlack), wait-time.Second)
			time.Sleep(time.Second)
			c.isolate(preferred)
			c.awaitFailover(preferred, afterSilence)
			c.heal()
			time.Sleep(time.Second)
			require.False(t, preferred.IsLeader())
		}
		require.Contains(t, c.log.String(), "an earlier one did not last: to=n2 priority=2 wait=40s until=")
	})
}

// The preferred leader steps aside for its slow disk, chooses the next priority, and is not handed the leadership again.
func TestPreferredLeaderWithSlowDiskStaysAside(t *testing.T) {
	withPriorities(t, []int{2, 0, 1}, func(t *testing.T, c *preferenceCluster) {
		preferred := c.members[0]
		c.write(time.Second)
		term := preferred.Term()
		slowDisks(30*time.Millisecond, preferred)
		c.write(3 * failback.MinWait)
		c.assertStillLeader(c.members[2], term+1)
	})
}

func TestPreferredLeaderSucceedsALeaderThatStops(t *testing.T) {
	withPriorities(t, []int{2, 1, 0}, func(t *testing.T, c *preferenceCluster) {
		c.setRoundTrip(20*time.Millisecond, c.members[1])
		c.write(time.Second)
		require.NoError(t, c.members[0].Close())
		c.awaitLeader(c.members[1], time.Second)
	})
}

// A leader that stops during a handover must not ask a second voter to campaign.
func TestPreferredLeaderHandoverPrecedesClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		gate := &transferGate{paused: make(chan struct{}), resume: make(chan struct{})}
		c := openClusterWith(t, 3, func(config *raftnet.Config) {
			config.Transport = transferGateTransport{config.Transport, gate}
			if config.ID == "n2" {
				config.Priority = 1
			}
		})
		defer c.close()
		c.members[2].abstains.Store(true)
		l := c.leader()
		c.members[2].abstains.Store(false)
		<-gate.paused

		closed := make(chan error)
		go func() { closed <- l.Close() }()
		time.Sleep(3 * time.Second) // longer than Close waits for pending requests
		synctest.Wait()
		sent := gate.sent.Load()
		close(gate.resume)
		require.NoError(t, <-closed)
		require.Zero(t, sent)
	})
}

// Five nodes are split at random. The majority must keep granting, lose no grant, and end up with its highest priority
// as the leader, unless that one is still waiting after handovers that did not last.
func TestPreferredLeaderOfFiveUnderPartitions(t *testing.T) {
	withPriorities(t, []int{0, 0, 1, 2, 3}, func(t *testing.T, c *preferenceCluster) {
		seed := rand.Uint64()
		t.Logf("seed %d", seed)
		random := rand.New(rand.NewPCG(seed, 0))
		var granted []string
		// The first round has a handover in the majority, the others may cut one short.
		for round, minority := 0, c.members[3:]; round < 4; round++ {
			majority := slices.DeleteFunc(slices.Clone(c.members), func(m *member) bool { return slices.Contains(minority, m) })
			c.heal()
			for _, a := range minority {
				for _, b := range majority {
					c.sever(a, b)
					c.sever(b, a)
				}
			}
			time.Sleep(failback.MinWait + time.Duration(random.Int64N(int64(handoverSlack))))
			if round == 0 {
				c.awaitLeader(c.members[2], handoverSlack)
			}
			key := fmt.Sprint("round", round)
			require.Eventually(t, func() bool {
				_, err := c.leader(minority...).do(acquire(key, "first", time.Hour))
				return err == nil || lease.CodeOf(err) == lease.CodeHeld
			}, 3*time.Second, 100*time.Millisecond)
			granted = append(granted, key)

			order := random.Perm(len(c.members))
			minority = []*member{c.members[order[0]], c.members[order[1]]}
		}

		c.heal()
		preferred := c.members[4]
		time.Sleep(time.Second) // a partitioned leader steps down
		c.awaitLeader(preferred, failback.Lasting)
		term := preferred.Term()
		time.Sleep(failback.MinWait + handoverSlack)
		c.assertStillLeader(preferred, term)
		for _, key := range granted {
			_, err := preferred.do(acquire(key, "second", time.Hour))
			require.Equal(t, lease.CodeHeld, lease.CodeOf(err), key)
		}
		require.LessOrEqual(t, strings.Count(c.log.String(), "transferring leadership to a voter with"), 8)
	})
}
