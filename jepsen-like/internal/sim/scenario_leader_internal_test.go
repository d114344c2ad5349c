package sim

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/lease"
)

// pause suspends one goroutine of a node right after it reads the monotonic clock.
type pause struct {
	armed   atomic.Bool
	reached chan struct{} // signaled when a goroutine is suspended
	resume  chan struct{} // signal to resume it
}

// pauses installs a pause on each node. release resumes all goroutines.
func (s *scenario) pauses() (all []*pause, release func()) {
	done := make(chan struct{})
	for _, m := range s.machines {
		p := &pause{reached: make(chan struct{}, 1), resume: make(chan struct{}, 1)}
		m.clock.paused.Store(func() {
			if !p.armed.CompareAndSwap(true, false) {
				return
			}
			p.reached <- struct{}{}
			select {
			case <-p.resume:
			case <-done:
			}
		})
		all = append(all, p)
	}
	return all, func() { close(done) }
}

// reelect tries to return leadership to old after another leader has granted a lease. It then resumes old's
// suspended goroutine, and checks that the lease does not expire early.
func (s *scenario) reelect(old int, paused *pause) {
	s.t.Helper()
	other := s.leader(old)
	s.heal(old)
	mark := s.granted(other, "mark", "o", lease.MinTTL)
	s.awaitEpoch(old, "mark", mark.Record.Epoch)
	const ttl = 1500 * time.Millisecond
	sent := time.Now()
	grant := s.granted(other, "k", "o", ttl)
	_ = s.Terminate(other) // transfers leadership, to old if that is its first candidate
	s.until("a new leader", func() bool { i, ok := s.Leader(s.t.Context()); return ok && i != other })
	paused.resume <- struct{}{}
	for time.Since(sent) < ttl-200*time.Millisecond {
		for i := range s.machines {
			if _, err := s.acquire(i, "k", "thief", ttl); err == nil {
				s.caught("early end", "a lease of %v at epoch %d expired after %v", ttl, grant.Record.Epoch, time.Since(sent))
				return
			}
		}
		time.Sleep(20 * time.Millisecond)
	}
	s.until("the previous leader exits", func() bool { return s.machines[other].running() == nil })
	_ = s.Start(other)
	s.leader()
	time.Sleep(2 * time.Second)
}

// rounds is the number of attempts for scenarios that depend on which node wins an election.
const rounds = 8

// skipIfShort skips a slow test under -short. Other tests here or in raftnet cover similar behavior.
func skipIfShort(t *testing.T) {
	t.Helper()
	if testing.Short() {
		t.Skip("slow")
	}
}

// scaledRounds returns all, or a quarter of it under -short.
func scaledRounds(all int) int {
	if testing.Short() {
		return all / 4
	}
	return all
}

// A deposed leader timestamps an entry, and is reelected before it submits the entry. The timestamp belongs to
// the old term and must not advance the cluster clock.
func TestClockIgnoresTimestampFromOlderTerm(t *testing.T) {
	runScenario(t, 3, nil, func(s *scenario) {
		paused, release := s.pauses()
		defer release()
		for round := 0; round < scaledRounds(rounds) && !s.t.Failed(); round++ {
			old := s.leader()
			s.isolate(old)
			s.isolate((old + 1) % 3)    // without a successor, the cluster clock falls behind old's
			time.Sleep(3 * time.Second) // old steps down only after the election timeout
			paused[old].armed.Store(true)
			s.send(old, "y")
			s.until("a timestamped entry", func() bool { return len(paused[old].reached) > 0 })
			<-paused[old].reached
			s.SetLink((old+1)%3, (old+2)%3, faults.LinkState{})
			s.SetLink((old+2)%3, (old+1)%3, faults.LinkState{})
			s.reelect(old, paused[old])
		}
	})
}

// A leader is deposed just before it opens its term, and is then reelected. Time before the opening entry
// commits must not advance the cluster clock.
func TestClockIgnoresDelayedTermOpening(t *testing.T) {
	runScenario(t, 3, nil, func(s *scenario) {
		paused, release := s.pauses()
		defer release()
		for round := 0; round < scaledRounds(rounds) && !s.t.Failed(); round++ {
			before := s.leader()
			others := []int{(before + 1) % 3, (before + 2) % 3}
			for _, i := range others {
				paused[i].armed.Store(true)
			}
			_ = s.Kill(before)
			elected := -1
			s.until("a leader that opens its term", func() bool {
				for _, i := range others {
					if len(paused[i].reached) > 0 {
						elected = i
					}
				}
				return elected >= 0
			})
			<-paused[elected].reached
			for _, i := range others {
				paused[i].armed.Store(false)
			}
			s.isolate(elected)
			_ = s.Start(before)
			s.reelect(elected, paused[elected])
		}
	})
}

// A mutation joins a queued batch. The batch's timestamp must not precede the mutation.
func TestBatchTimestampFollowsLastMutation(t *testing.T) {
	// With the default threshold, the sudden delay can make the followers replace the leader.
	keepLeader := func(c *Cluster) {
		for _, m := range c.machines {
			m.limits.tuning.MinSilence = time.Second
		}
	}
	runScenario(t, 3, keepLeader, func(s *scenario) {
		leader := s.leader()
		for j := range s.machines {
			if j != leader {
				s.SetLink(leader, j, faults.LinkState{Delay: 300 * time.Millisecond})
			}
		}
		for _, key := range []string{"x", "y", "z"} { // two in flight, one queued
			s.send(leader, key)
			time.Sleep(5 * time.Millisecond)
		}
		time.Sleep(200 * time.Millisecond)
		const ttl = time.Second
		sent := time.Now()
		grant, err := s.acquire(leader, "k", "o", ttl)
		require.NoError(s.t, err)
		s.heal(leader)
		s.granted(leader, "k", "next", ttl)
		if lasted := time.Since(sent); lasted < ttl-ttl/50 {
			s.caught("early end", "a lease of %v at epoch %d expired %v after the request", ttl, grant.Record.Epoch, lasted)
		}
	})
}

// Once a read reports a lease as expired, it cannot be renewed, even after a failover.
func TestReadOfExpiredLeaseSurvivesFailover(t *testing.T) {
	runScenario(t, 3, nil, func(s *scenario) {
		for round := range scaledRounds(8) {
			leader := s.leader()
			grant := s.granted(leader, "k", "o", time.Second+time.Duration(round)*130*time.Millisecond)
			s.until("a read reports the lease as expired", func() bool {
				ctx, cancel := withTimeout(time.Second)
				defer cancel()
				result, err := s.direct[leader].Get(ctx, lease.GetRequest{Key: "k"})
				return err == nil && result.Remaining == 0
			})
			_ = s.Kill(leader)
			next := s.leader(leader)
			ctx, cancel := withTimeout(time.Second)
			_, err := s.direct[next].Renew(ctx, lease.RenewRequest{Key: "k", Owner: "o", Epoch: grant.Record.Epoch, TTL: time.Second})
			cancel()
			if err == nil {
				s.caught("linearizable", "a lease was renewed after a read reported it expired")
				return
			}
			_ = s.Start(leader)
			time.Sleep(2 * time.Second)
		}
	})
}

// A deposed leader with a hung disk must not serve a read from its local state.
func TestReadFromDeposedLeaderIsNotStale(t *testing.T) {
	runScenario(t, 3, nil, func(s *scenario) {
		old := s.leader()
		s.granted(old, "k", "before", lease.MinTTL)
		time.Sleep(3 * time.Second) // the cluster clock passes its expiry
		s.disk(old, faults.DiskHanging)
		s.send(old, "x")
		s.isolate(old)
		s.granted(s.leader(old), "k", "after", time.Minute)
		ctx, cancel := withTimeout(500 * time.Millisecond)
		defer cancel()
		result, err := s.direct[old].Get(ctx, lease.GetRequest{Key: "k"})
		if err == nil && result.Record.Owner != "after" {
			s.caught("linearizable", "a deposed leader was read, and had %q", result.Record.Owner)
		}
	})
}
