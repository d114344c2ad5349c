package sim

import (
	"errors"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/lease"
)

// lead makes node i the leader of an idle cluster. The next candidate is the other node with the
// lowest ID.
func (s *scenario) lead(i int) {
	s.t.Helper()
	s.until(nodeName(i)+" leads", func() bool {
		leader, _ := s.settled()
		if leader != i {
			_ = s.machines[leader].backend().ChangeMember(s.t.Context(), lease.MemberChange{Action: lease.MemberTransfer, ID: nodeName(i)}) // retried
		}
		return leader == i
	})
	time.Sleep(s.options.Tuning.ElectionTimeout) // earlier campaigns are forgotten
}

func TestCandidateThatCanOnlyPingYields(t *testing.T) {
	var muted atomic.Bool
	mute := func(c *Cluster) { c.machines[0].filter = func(message) bool { return !muted.Load() } }
	runScenario(t, 5, mute, func(s *scenario) {
		// Without latency, the others would campaign in the pause between two of n1's attempts.
		for i := range s.machines {
			s.bothWays(i, faults.LinkState{Delay: 5 * time.Millisecond})
		}
		s.lead(4)
		muted.Store(true)
		_ = s.Kill(4)
		if killed := s.Now(); !s.commitsWhile(func() bool { return s.Now() < killed+time.Second }) {
			s.caught("progress", "no commit 1s after the leader's crash, want n2, n3 or n4 to take over")
		}
	})
}

// n1 and n2 can win elections and commit small entries, and have the lowest IDs.
func TestStalledLeadersDoNotTakeTurns(t *testing.T) {
	runScenario(t, 5, nil, func(s *scenario) {
		s.lead(0)
		const mtu = 3000
		s.bothWays(0, faults.LinkState{MTU: mtu})
		s.bothWays(1, faults.LinkState{MTU: mtu})
		for range 3 {
			ctx, cancel := withTimeout(recovery)
			outcomes, err := s.machines[s.leader()].backend().Propose(ctx, largeEntry(2*mtu))
			cancel()
			if err == nil && !errors.Is(outcomes[0].Err, lease.ErrOutcomeUnknown) {
				return
			}
		}
		s.caught("progress", "three leaders failed to commit a large entry, want the third to be healthy")
	})
}

func TestVoteRequestIsRetriedAfterConnectionReset(t *testing.T) {
	runScenario(t, 3, nil, func(s *scenario) {
		s.lead(0) // fills its connection pool
		s.lead(2)
		_ = s.Kill(1)
		_ = s.Start(1)
		_, term := s.settled()
		_ = s.Kill(2)
		if _, next := s.settled(); next != term+1 {
			s.t.Errorf("term after the failover = %v, want %v", next, term+1)
		}
	})
}

func TestHealthyQuorumsExcludeFaultyNodesAndLinks(t *testing.T) {
	runScenario(t, 5, nil, func(s *scenario) {
		s.settled()
		expect := func(fault string, usable func(faults.LinkState) bool, want ...string) {
			if got := s.healthyQuorums(usable); !slices.Equal(got, want) {
				s.t.Errorf("healthyQuorums() after %s = %q, want %q", fault, got, want)
			}
		}
		_ = s.Kill(2)
		s.SetLink(1, 0, faults.LinkState{MTU: 1000})
		expect("a crash and a lossy link", isNormal, "n1 n4 n5", "n2 n4 n5")
		s.SetLink(0, 3, faults.LinkState{BytesPerSecond: minBandwidth})
		expect("a slow link", isNormal, "n2 n4 n5")
		s.machines[1].markFaulty(time.Second)
		expect("a failpoint", isLossless, "n1 n4 n5")
		s.disk(3, faults.DiskFull)
		expect("a full disk", isLossless)
	})
}
