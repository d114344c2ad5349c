package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/lease"
)

// These scenarios test when followers replace their leader. They must do so quickly if it has failed, and not
// at all if only one link has. Every election raises the term, so an unchanged term shows that there was
// none.

// awaitStableLeader returns the leader of a cluster that has been quiet for a while, and its term.
func (s *scenario) awaitStableLeader() (leader int, term float64) {
	s.t.Helper()
	s.awaitLeader()
	time.Sleep(3 * time.Second)
	leader = s.awaitLeader()
	term, _ = s.machines[leader].running().leading()
	return leader, term
}

// When the leader's process exits, failover does not wait for a timeout.
func TestFailoverAfterCrashIsImmediate(t *testing.T) {
	for _, n := range []int{3, 5} {
		runScenario(t, n, noSetup, func(s *scenario) {
			leader, _ := s.awaitStableLeader()
			_ = s.Kill(leader)
			died := time.Now()
			next := s.awaitLeaderOtherThan(leader)
			if took := time.Since(died); took > 300*time.Millisecond {
				s.t.Errorf("%d nodes: failover took %v (to %s), want at most 300ms", n, took, nodeName(next))
			}
		})
	}
}

// checkNoElection fails if any node exceeds term within d. Terms never decrease, so polling misses nothing.
func (s *scenario) checkNoElection(d time.Duration, term float64) {
	s.t.Helper()
	for began := time.Now(); time.Since(began) < d; time.Sleep(100 * time.Millisecond) {
		for i, m := range s.machines {
			if now := m.running().term(); now > term {
				s.reportViolation("terms", "%s is in term %v after %v, and all were in %v",
					nodeName(i), now, time.Since(began), term)
				return
			}
		}
	}
}

// The leader is paused, is partitioned, or has its data silently dropped. The followers must wait at least
// 200 ms, and have a new leader within 300 ms more.
func TestFailoverFromSilentLeaderTakesHalfASecond(t *testing.T) {
	for _, silence := range []func(*scenario, int){
		func(s *scenario, leader int) { _ = s.Stop(leader) },
		(*scenario).isolate,
		func(s *scenario, leader int) { s.setPeerLinks(leader, faults.LinkState{HalfOpen: true}) },
	} {
		runScenario(t, threeNodes, noSetup, func(s *scenario) {
			leader, term := s.awaitStableLeader()
			silence(s, leader)
			s.checkNoElection(200*time.Millisecond, term)
			silenced := time.Now()
			s.awaitLeaderOtherThan(leader)
			if took := time.Since(silenced); took > 300*time.Millisecond {
				s.t.Errorf("failover took another %v, want at most 300ms", took)
			}
		})
	}
}

// A firewall rejects connections between the leader and one follower, to which the leader looks dead. The
// others still reach the leader, so there must be no election.
func TestRejectedLinkCausesNoElection(t *testing.T) {
	for _, n := range []int{3, 5} {
		runScenario(t, n, noSetup, func(s *scenario) {
			leader, term := s.awaitStableLeader()
			follower := (leader + 1) % n
			s.network.reject(host(leader), host(follower))
			s.checkNoElection(20*time.Second, term)
			s.network.stopRejecting(host(leader), host(follower))
			s.checkNoElection(5*time.Second, term)
			if _, err := s.acquire(leader, fmt.Sprint("after ", n), "o", lease.MinTTL); err != nil && !s.t.Failed() {
				s.t.Errorf("Acquire() on the original leader: %v", err)
			}
		})
	}
}

// These faults resemble a leader crash. The leader must not change, and every write must succeed.
func TestLinkFaultsCauseNoElection(t *testing.T) {
	const toLeader, toOtherFollower = 0, 2 // offsets from the leader's index; the follower itself is 1
	resets := faults.LinkState{ResetEvery: 2 * time.Millisecond}
	for name, c := range map[string]struct {
		nodes int
		peer  int // where the follower's faulty link leads
		state faults.LinkState
	}{
		"resets":                   {3, toLeader, resets},
		"resets with five nodes":   {5, toLeader, resets},
		"resets between followers": {3, toOtherFollower, resets},
		"black hole":               {3, toLeader, faults.LinkState{Cut: true}},
		"delay":                    {3, toLeader, faults.LinkState{Delay: 300 * time.Millisecond, Jitter: 200 * time.Millisecond}},
	} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, c.nodes, noSetup, func(s *scenario) {
				leader, term := s.awaitStableLeader()
				follower, peer := (leader+1)%c.nodes, (leader+c.peer)%c.nodes
				for phase, state := range []faults.LinkState{c.state, {}} { // with the fault, and then healed
					s.SetLink(follower, peer, state)
					s.SetLink(peer, follower, state)
					for i := range 10 {
						_, err := s.acquire(leader, fmt.Sprint(phase, "/", i), "o", time.Minute)
						require.NoError(s.t, err)
						s.checkNoElection(400*time.Millisecond, term)
					}
				}
			})
		})
	}
}
