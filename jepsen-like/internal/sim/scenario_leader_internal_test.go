package sim

import (
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// These scenarios test the cluster clock, on which leases expire, and reads across changes of the leader.
//
// The leader advances that clock by putting a timestamp in each entry. A new leader first commits an
// "opening" entry, which resumes the clock where the log left it. So timestamps of different terms are not
// comparable, and one that is applied in the wrong term could move the clock ahead and end leases early.
//
// A scenario s runs a simulated cluster, whose nodes are numbered from 0. s.acquire(node, key, owner, ttl) makes one
// attempt at a node, and s.acquireUntilGranted retries. s.direct[node] is a client of that node alone. s.isolate cuts a
// node off from the others, until s.heal.

// pause suspends a leader's goroutine when it has taken the timestamp for an entry, but has not submitted the
// entry yet.
type pause struct {
	armed   atomic.Bool   // set it to suspend the next goroutine that gets there
	reached chan struct{} // signaled when a goroutine is suspended
	resume  chan struct{} // signal to resume it
}

// installPauses installs a pause on each node. A leader reads the wall clock between taking a timestamp and submitting
// the entry, so the pause blocks in that read. release resumes all goroutines.
func (s *scenario) installPauses() (all []*pause, release func()) {
	done := make(chan struct{})
	for _, m := range s.machines {
		p := &pause{reached: make(chan struct{}, 1), resume: make(chan struct{}, 1)}
		m.clock.onWallRead.Store(func() {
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

// reelect is the second half of two scenarios. old is an isolated former leader, whose suspended goroutine has a
// timestamp from its old term. reelect lets another leader grant a lease, tries to make old the leader again, and
// resumes the goroutine. If the outdated timestamp advanced the clock, the lease would expire early.
func (s *scenario) reelect(old int, paused *pause) {
	s.t.Helper()
	other := s.awaitLeaderOtherThan(old)
	s.heal(old)
	latest := s.acquireUntilGranted(other, "mark", "o", lease.MinTTL)
	s.awaitEpoch(old, "mark", latest.Record.Epoch) // old has caught up, so it can be elected

	const ttl = 1500 * time.Millisecond
	sent := time.Now()
	grant := s.acquireUntilGranted(other, "k", "o", ttl)
	_ = s.Terminate(other) // transfers leadership, to old if that is its first candidate
	s.waitUntil("a new leader", func() bool {
		i, ok := s.Leader(s.t.Context())
		return ok && i != other
	})
	paused.resume <- struct{}{}

	// Until shortly before the TTL has passed, nobody else may get the key.
	for time.Since(sent) < ttl-200*time.Millisecond {
		for i := range s.machines {
			if _, err := s.acquire(i, "k", "thief", ttl); err == nil {
				s.reportViolation("early end", "a lease of %v at epoch %d expired after %v",
					ttl, grant.Record.Epoch, time.Since(sent))
				return
			}
		}
		time.Sleep(20 * time.Millisecond)
	}

	// Restore the cluster for the next round.
	s.waitUntil("the previous leader exits", func() bool { return s.machines[other].running() == nil })
	_ = s.Start(other)
	s.awaitLeader()
	time.Sleep(2 * time.Second)
}

// rounds is the number of attempts for scenarios that depend on which node wins an election.
const rounds = 8

// skipIfShort skips a slow test under -short. Other tests here or in raftnet cover similar behavior.
func skipIfShort(t *testing.T) {
	t.Helper()
	testsize.Full(t, "slow")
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
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		paused, release := s.installPauses()
		defer release()
		for round := 0; round < scaledRounds(rounds) && !s.t.Failed(); round++ {
			old := s.awaitLeader()
			followerA, followerB := (old+1)%3, (old+2)%3

			// Separate all nodes. The committed cluster clock stands still, while old's reading of it runs 3 s ahead.
			s.isolate(old)
			s.isolate(followerA)
			time.Sleep(3 * time.Second) // old steps down only after the election timeout
			paused[old].armed.Store(true)
			s.acquireInBackground(old, "y")
			s.waitUntil("a timestamped entry", func() bool { return len(paused[old].reached) > 0 })
			<-paused[old].reached

			// Reconnect the followers, so that they elect a successor.
			s.SetLink(followerA, followerB, faults.LinkState{})
			s.SetLink(followerB, followerA, faults.LinkState{})
			s.reelect(old, paused[old])
		}
	})
}

// A new leader is suspended while it prepares its opening entry. It is deposed, reelected, and only then resumed. The
// time that it spent suspended must not be added to the cluster clock.
func TestClockIgnoresDelayedTermOpening(t *testing.T) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		paused, release := s.installPauses()
		defer release()
		for round := 0; round < scaledRounds(rounds) && !s.t.Failed(); round++ {
			before := s.awaitLeader()
			others := []int{(before + 1) % 3, (before + 2) % 3}

			// Kill the leader, and suspend whichever node succeeds it at its opening entry.
			for _, i := range others {
				paused[i].armed.Store(true)
			}
			_ = s.Kill(before)
			elected := -1 // none yet
			s.waitUntil("a leader that opens its term", func() bool {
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

// Mutations that wait to be proposed are batched into one entry, with one timestamp. Here an acquire joins a
// batch that has waited for 200 ms. If the timestamp were that old, the lease would end 200 ms early.
func TestBatchTimestampFollowsLastMutation(t *testing.T) {
	// MinSilence is the least time without contact after which followers replace a leader. Raise it, so that the delay
	// of 300 ms below causes no election.
	keepLeader := func(c *Cluster) {
		for _, m := range c.machines {
			m.limits.tuning.MinSilence = time.Second
		}
	}
	runScenario(t, threeNodes, keepLeader, func(s *scenario) {
		leader := s.awaitLeader()
		for j := range s.machines {
			if j != leader {
				s.SetLink(leader, j, faults.LinkState{Delay: 300 * time.Millisecond})
			}
		}
		// The leader has at most two entries in flight. x and y take those places, so z starts the batch that waits.
		for _, key := range []string{"x", "y", "z"} {
			s.acquireInBackground(leader, key)
			time.Sleep(5 * time.Millisecond)
		}
		time.Sleep(200 * time.Millisecond)
		const ttl = time.Second
		sent := time.Now()
		grant, err := s.acquire(leader, "k", "o", ttl)
		require.NoError(s.t, err)
		s.heal(leader)
		s.acquireUntilGranted(leader, "k", "next", ttl)
		if lasted := time.Since(sent); lasted < ttl-ttl/50 { // 2% allows for clock drift
			s.reportViolation("early end", "a lease of %v at epoch %d expired %v after the request",
				ttl, grant.Record.Epoch, lasted)
		}
	})
}

// A read uses the leader's clock, which runs ahead of the log, whereas the next leader resumes from the log. Even so, a
// lease that a read has reported as expired must not be renewable after a failover.
func TestReadOfExpiredLeaseSurvivesFailover(t *testing.T) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		for round := range scaledRounds(8) {
			leader := s.awaitLeader()

			// The leader commits its clock once a second. The TTL varies, so that the expiry falls at
			// different points between two such commits.
			grant := s.acquireUntilGranted(leader, "k", "o", time.Second+time.Duration(round)*130*time.Millisecond)
			s.waitUntil("a read reports the lease as expired", func() bool {
				ctx, cancel := withTimeout(time.Second)
				defer cancel()
				result, err := s.direct[leader].Get(ctx, lease.GetRequest{Key: "k"})
				return err == nil && result.Remaining == 0
			})
			_ = s.Kill(leader)
			next := s.awaitLeaderOtherThan(leader)
			ctx, cancel := withTimeout(time.Second)
			_, err := s.direct[next].Renew(ctx, lease.RenewRequest{
				Key:   "k",
				Owner: "o",
				Epoch: grant.Record.Epoch,
				TTL:   time.Second,
			})
			cancel()
			if err == nil {
				s.reportViolation("linearizable", "a lease was renewed after a read reported it expired")
				return
			}
			_ = s.Start(leader)
			time.Sleep(2 * time.Second)
		}
	})
}

// A leader is stuck in a write to its hung disk, caused by the acquire of "x", and is cut off. Its successor grants "k"
// to "after". A read from the old leader may fail, but must not return the previous owner from its local state.
func TestReadFromDeposedLeaderIsNotStale(t *testing.T) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		old := s.awaitLeader()
		s.acquireUntilGranted(old, "k", "before", lease.MinTTL)
		time.Sleep(3 * time.Second) // the cluster clock passes its expiry
		s.setDisk(old, faults.DiskHanging)
		s.acquireInBackground(old, "x")
		s.isolate(old)
		s.acquireUntilGranted(s.awaitLeaderOtherThan(old), "k", "after", time.Minute)
		ctx, cancel := withTimeout(500 * time.Millisecond)
		defer cancel()
		result, err := s.direct[old].Get(ctx, lease.GetRequest{Key: "k"})
		if err == nil && result.Record.Owner != "after" {
			s.reportViolation("linearizable", "a deposed leader was read, and had %q", result.Record.Owner)
		}
	})
}
