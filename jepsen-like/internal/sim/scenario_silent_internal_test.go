package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

// In these scenarios one member is paused: like a lost host, it neither responds nor refuses connections.

func TestSilentMemberDoesNotDelayStart(t *testing.T) {
	runScenario(t, 3, nil, func(s *scenario) {
		s.settled()
		_ = s.Stop(2)
		s.checkCommits("the pause")
		quorums := s.healthyQuorums(isNormal)

		_ = s.Kill(1)
		_ = s.Start(1)
		require.Equal(s.t, quorums, s.healthyQuorums(isNormal), "a starting node must count as healthy")
		s.checkCommits("a restart")

		_, _ = s.Kill(0), s.Kill(1)
		_ = s.Start(0)
		time.Sleep(10 * time.Millisecond) // n2 refuses its connection
		_ = s.Start(1)
		s.checkCommits("a restart of both survivors")
	})
}

func TestSilentMemberDoesNotDelayReplacement(t *testing.T) {
	skipIfShort(t)
	runScenario(t, 5, nil, func(s *scenario) {
		leader, _ := s.settled()
		silent, lost := (leader+1)%5, (leader+2)%5
		backend := s.machines[leader].backend()
		within := func(limit time.Duration, what string, done func() bool) {
			began := s.Now()
			s.until(what, done)
			if took := s.Now() - began; took > limit {
				s.caught("progress", "%s took %v, want at most %v", what, took, limit)
			}
		}
		_ = s.Stop(silent)
		_ = s.Kill(lost)
		removal := lease.MemberChange{Action: lease.MemberRemove, ID: nodeName(lost)}
		within(time.Second/2, "the removal", func() bool { return backend.ChangeMember(s.t.Context(), removal) == nil })
		s.wipe(lost)
		_ = s.Start(lost)
		within(time.Second, "the join request", func() bool { return len(backend.Pending()) > 0 })
		s.change(lease.MemberAdd, lost, apiAddr(leader))
		within(2*time.Second, "the start of raft", func() bool { return s.machines[lost].backend() != nil })
	})
}
