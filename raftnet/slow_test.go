package raftnet_test

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/raftnet"
)

// These tests make disks or links slow. Every commit waits for the leader's disk, so the leadership must move if
// another node would do better, and must stay otherwise.
//
// withIdleCluster runs a test in virtual time, and passes it the leader l. Even an idle leader commits an entry every
// second, the "tick" that advances the cluster clock. c.awaitFailover(l, limit) requires another leader within limit.
// m.log.hang() blocks the writes of member m, and returns the function that resumes them.

// write commits one entry after another at the current leader for d, and returns the last latency.
func (c *cluster) write(d time.Duration) (latency time.Duration) {
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		began := time.Now()
		_, _ = c.leader().do(acquire(fmt.Sprint(began), "o", time.Hour)) // may fail during a leadership transfer
		latency = time.Since(began)
	}
	return latency
}

// slowDisks makes each write of the members take d.
func slowDisks(d time.Duration, members ...*member) {
	for _, m := range members {
		m.log.delay.Store(int64(d))
	}
}

// forEachSlowness runs test for slow links and slow disks, with several delays d. slow sets the delay on all members.
func forEachSlowness(t *testing.T, test func(t *testing.T, slow func(*cluster, time.Duration), d time.Duration)) {
	for _, d := range []time.Duration{200 * time.Millisecond, 600 * time.Millisecond, 2 * time.Second} {
		for name, slow := range map[string]func(*cluster, time.Duration){
			"links": func(c *cluster, d time.Duration) { c.setRoundTrip(d, c.members...) },
			"disks": func(c *cluster, d time.Duration) { slowDisks(d, c.members...) },
		} {
			t.Run(fmt.Sprint(name, d), func(t *testing.T) { test(t, slow, d) })
		}
	}
}

// All links or all disks become slow and recover, and the leader stays. When it is killed during a second slow spell,
// it is replaced. That has no worst case: raft's random timeouts can precede a slow poll, and split the vote.
func TestUniformSlownessCausesNoElection(t *testing.T) {
	forEachSlowness(t, func(t *testing.T, slow func(*cluster, time.Duration), d time.Duration) {
		withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
			term := l.Term()
			slow(c, d)
			c.write(20 * time.Second)
			h := followers[0].Health()
			if h.CommitLatency < d || max(h.WriteLatency, h.Peers[string(l.id)].RoundTrip) != d {
				t.Errorf("Health() = %+v, want latencies that reflect the delay of %v", h, d)
			}
			slow(c, 0)
			c.write(5 * time.Second)
			c.assertStillLeader(l, term)

			slow(c, d)
			c.write(5 * d)
			c.kill(l)
			replaced := func() bool { return slices.ContainsFunc(followers, (*member).IsLeader) }
			require.Eventually(t, replaced, 10*time.Minute, d)
		})
	})
}

// The detector gives a slow election time to finish. Raft's own timeouts are too long to interfere here.
func TestSlowElectionTakesOneTerm(t *testing.T) {
	forEachSlowness(t, func(t *testing.T, slow func(*cluster, time.Duration), d time.Duration) {
		synctest.Test(t, func(t *testing.T) {
			c := openClusterWith(t, 3, func(cfg *raftnet.Config) { cfg.Tuning.ElectionTimeout = time.Minute })
			defer c.close()
			defer c.heal()
			l := c.leader()
			term := l.Term()
			slow(c, d)
			c.write(20 * time.Second)
			c.kill(l)
			require.Equal(t, term+1, c.awaitFailover(l, 12*d).Term())
		})
	})
}

// The leader takes a second to respond to each ping. It stays for as long as it commits, and no longer.
func TestCommittingLeaderIsNotDeposedForLatePings(t *testing.T) {
	withIdleCluster(t, 3, func(_ *testing.T, c *cluster, l *member, _ []*member) {
		term := l.Term()
		pings := l.config.Peers.(*pingPort)
		pings.delay.Store(int64(time.Second))
		c.write(10 * time.Second)
		c.assertStillLeader(l, term)
		c.isolate(l)
		c.awaitFailover(l, afterSilence)
		pings.delay.Store(0)
		time.Sleep(time.Second)
	})
}

// A leader that is short of CPU waits for one during each write, so its disk looks slow. Its successor's would too.
func TestLeaderThatIsShortOfCPUDoesNotBlameItsDisk(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, _ []*member) {
		term := l.Term()
		l.cpuDelay.Store(int64(50 * time.Millisecond))
		slowDisks(100*time.Millisecond, l)
		for range 100 {
			require.NoError(t, l.Tick(t.Context())) // a write, which also starts a probe
		}
		c.assertStillLeader(l, term)
	})
}

// Only the leader's disk is slow. Within 10 s, writes must be fast again, after exactly one change of the leader.
func TestSlowLeaderTransfersLeadershipOnce(t *testing.T) {
	for _, delay := range []time.Duration{20 * time.Millisecond, time.Second, 3 * time.Second} {
		t.Run(delay.String(), func(t *testing.T) {
			withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, _ []*member) {
				term := l.Term()
				slowDisks(delay, l)
				if latency := c.write(10 * time.Second); latency > time.Millisecond {
					t.Errorf("write latency = %v, want at most 1ms", latency)
				}
				c.write(10 * time.Second)
				if next := c.leader(); next == l || next.Term() != term+1 {
					t.Errorf("%s leads term %d after %s in term %d, want another leader in the next term",
						next.id, next.Term(), l.id, term)
				}
			})
		})
	}
}

// One follower's disk is only twice as fast as the leader's, and the other follower cannot lead.
func TestSlowLeaderStaysWithoutHealthierVoter(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
		term := l.Term()
		slowDisks(100*time.Millisecond, l)
		slowDisks(50*time.Millisecond, followers[0])
		followers[1].abstains.Store(true)
		c.write(20 * time.Second)
		c.assertStillLeader(l, term)
	})
}

func TestLeaderWithHungDiskIsDeposed(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, _ []*member) {
		resumeDisk := l.log.hang()
		defer resumeDisk()
		c.awaitFailover(l, 3*time.Second) // the next tick hangs
		if stalled := l.Health().Stalled; stalled < time.Second {
			t.Errorf("Health().Stalled = %v, want at least 1s", stalled)
		}
	})
}

// Raft's heartbeats continue while its main loop is blocked, here by an observer.
func TestLeaderWithBlockedMainLoopIsDeposed(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, _ []*member) {
		blocked := make(chan struct{})
		defer close(blocked)
		raftnet.Raft(l.Node).RegisterObserver(raft.NewObserver(nil, false, func(*raft.Observation) bool {
			<-blocked
			return false
		}))
		raftnet.Raft(l.Node).AddNonvoter("n9", "n9", 0, 0) // makes the main loop call the observer
		c.awaitFailover(l, 2*time.Second)
	})
}

// All three disks hang for at least 8 s: either together, or the followers' a second before the leader's. When they
// recover, a write must succeed within 500 ms.
func TestWritesResumeRightAfterAllDisksHaveStalled(t *testing.T) {
	for _, leaderFirst := range []bool{true, false} {
		withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
			resume := []func(){followers[0].log.hang(), followers[1].log.hang()}
			if !leaderFirst {
				time.Sleep(time.Second) // the followers hang in a tick, so the leader loses its quorum
			}
			resume = append(resume, l.log.hang())
			time.Sleep(8 * time.Second)
			for _, r := range resume {
				r()
			}
			began := time.Now()
			_, err := l.do(acquire("k", "o", time.Hour))
			for err != nil {
				_, err = c.leader().do(acquire("retry", "o", time.Hour))
			}
			if took := time.Since(began); took > 500*time.Millisecond {
				t.Errorf("leader first: %v: the first write took %v, want at most 500ms", leaderFirst, took)
			}
		})
	}
}

// A disk hangs for one second in every three, which is too short for the followers to start an election. If only the
// leader's disk does that, the leader must hand over, once. If all disks do it in turn, the leader must stay.
func TestIntermittentStallsMoveLeadershipOnlyToABetterDisk(t *testing.T) {
	for _, allDisks := range []bool{false, true} {
		withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, followers []*member) {
			term := l.Term()
			var writer sync.WaitGroup
			writer.Go(func() { c.write(20 * time.Second) })
			for range 7 {
				for _, m := range append(followers, l) {
					if allDisks || m == l {
						time.AfterFunc(time.Second, m.log.hang())
					}
					time.Sleep(time.Second)
				}
			}
			writer.Wait()
			if allDisks {
				c.assertStillLeader(l, term)
			} else {
				next := c.awaitFailover(l, 0) // it has already happened
				c.assertStillLeader(next, term+1)
			}
		})
	}
}

// Each disk write takes a second, and acquires arrive at random, about twice per second. An acquire waits for the write
// in progress, and is then written by the leader and the followers in parallel. So it takes about two seconds at most.
func TestMutationTakesAtMostTwoSlowWrites(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, _ []*member) {
		const write = time.Second
		c.setRoundTrip(2*time.Millisecond, c.members...)
		slowDisks(write, c.members...)
		defer slowDisks(0, c.members...)
		random := rand.New(rand.NewPCG(1, 2))
		var calls sync.WaitGroup
		for i := range 100 {
			time.Sleep(time.Duration(random.ExpFloat64() * float64(write) / 2))
			calls.Go(func() {
				began := time.Now()
				if _, err := l.do(acquire(fmt.Sprint(i), "o", time.Hour)); err != nil || time.Since(began) > write*9/4 {
					t.Errorf("acquire %d = %v after %v, want nil within 2.25 disk writes", i, err, time.Since(began))
				}
			})
		}
		calls.Wait()
	})
}

func TestLeaderWithoutQuorumClosesPromptly(t *testing.T) {
	withIdleCluster(t, 3, func(t *testing.T, c *cluster, l *member, _ []*member) {
		c.isolate(l)
		began := time.Now()
		if err := l.Close(); err != nil || time.Since(began) > 1500*time.Millisecond {
			t.Errorf("Close() = %v after %v, want nil within 1.5s", err, time.Since(began))
		}
	})
}
