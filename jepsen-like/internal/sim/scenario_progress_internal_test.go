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

// These scenarios test that a faulty node does not keep a healthy quorum from electing a leader. When a
// leader fails, its followers campaign one at a time. If their logs are equal, the one with the lowest ID
// goes first.

// makeLeader transfers leadership to node i, and waits until the cluster is quiet.
func (s *scenario) makeLeader(i int) {
	s.t.Helper()
	s.waitUntil(nodeName(i)+" leads", func() bool {
		leader, _ := s.awaitStableLeader()
		if leader != i {
			transfer := lease.MemberChange{Action: lease.MemberTransfer, ID: nodeName(i)}
			_ = s.machines[leader].backend().ChangeMember(s.t.Context(), transfer) // retried if it fails
		}
		return leader == i
	})
	time.Sleep(s.options.Tuning.ElectionTimeout) // earlier campaigns are forgotten
}

// The leader crashes, and n1 is first in line. It looks healthy, because its pings work, but all its raft
// requests are dropped. The others must not wait for it.
func TestCandidateThatCanOnlyPingYields(t *testing.T) {
	var muted atomic.Bool
	mute := func(c *Cluster) { c.machines[n1].filter = func(message) bool { return !muted.Load() } }
	runScenario(t, fiveNodes, mute, func(s *scenario) {
		// Without latency, the others would campaign in the pause between two of n1's attempts.
		for i := range s.machines {
			s.setPeerLinks(i, faults.LinkState{Delay: 5 * time.Millisecond})
		}
		s.makeLeader(n5)
		muted.Store(true)
		_ = s.Kill(n5)
		deadline := s.Now() + time.Second
		committed := s.awaitCommit(func() bool { return s.Now() < deadline })
		if !committed {
			s.reportViolation("progress", "no commit 1s after the leader's crash, want n2, n3 or n4 to take over")
		}
	})
}

// The links of n1 and n2 lose large messages. Both can win elections, but stall at a large entry and are
// replaced. They have the lowest IDs, so they could succeed each other forever. The third leader must be
// another node.
func TestStalledLeadersDoNotTakeTurns(t *testing.T) {
	runScenario(t, fiveNodes, noSetup, func(s *scenario) {
		s.makeLeader(n1)
		const mtu = 3000
		s.setPeerLinks(n1, faults.LinkState{MTU: mtu})
		s.setPeerLinks(n2, faults.LinkState{MTU: mtu})
		for range 3 {
			ctx, cancel := withTimeout(recoveryTimeout)
			outcomes, err := s.machines[s.awaitLeader()].backend().Propose(ctx, largeEntry(2*mtu))
			cancel()
			if err == nil && !errors.Is(outcomes[0].Err, lease.ErrOutcomeUnknown) {
				return // committed
			}
		}
		s.reportViolation("progress", "three leaders failed to commit a large entry, want the third to be healthy")
	})
}

// n1 has idle connections to n2 from its time as the leader, which a restart of n2 breaks. When the leader n3
// crashes, n1 requests n2's vote over such a connection. It must retry, instead of needing a second election.
func TestVoteRequestIsRetriedAfterConnectionReset(t *testing.T) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		s.makeLeader(n1) // fills its connection pool
		s.makeLeader(n3)
		_ = s.Kill(n2)
		_ = s.Start(n2)
		_, term := s.awaitStableLeader()
		_ = s.Kill(n3)
		if _, next := s.awaitStableLeader(); next != term+1 {
			s.t.Errorf("term after the failover = %v, want %v", next, term+1)
		}
	})
}

// This tests the simulation itself: which quorums it expects to commit, as faults accumulate. isNormal
// accepts only links without faults, and isLossless accepts slow ones too.
func TestHealthyQuorumsExcludeFaultyNodesAndLinks(t *testing.T) {
	runScenario(t, fiveNodes, noSetup, func(s *scenario) {
		s.awaitStableLeader()
		expect := func(fault string, usable func(faults.LinkState) bool, want ...string) {
			if got := s.healthyQuorums(usable); !slices.Equal(got, want) {
				s.t.Errorf("healthyQuorums() after %s = %q, want %q", fault, got, want)
			}
		}
		_ = s.Kill(n3)
		s.SetLink(n2, n1, faults.LinkState{MTU: 1000})
		expect("a crash and a lossy link", isNormal, "n1 n4 n5", "n2 n4 n5")
		s.SetLink(n1, n4, faults.LinkState{BytesPerSecond: minBandwidth})
		expect("a slow link", isNormal, "n2 n4 n5")
		s.machines[n2].markFaulty(time.Second)
		expect("a failpoint", isLossless, "n1 n4 n5")
		s.setDisk(n4, faults.DiskFull)
		expect("a full disk", isLossless) // no quorum is left
	})
}
