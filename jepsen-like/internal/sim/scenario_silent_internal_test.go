package sim

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

// In these scenarios one member is paused: like a lost host, it neither responds nor refuses connections.
// The others must not wait for it. Stop pauses a node.

// With n3 paused, a commit needs both n1 and n2. So a prompt commit after their restarts shows that a
// starting node does not wait for n3. healthyQuorums lists the sets of nodes that the simulation expects to
// commit.
func TestSilentMemberDoesNotDelayStart(t *testing.T) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		s.awaitStableLeader()
		_ = s.Stop(n3)
		s.checkCommitsSoonAfter("the pause")
		quorums := s.healthyQuorums(isNormal)

		_ = s.Kill(n2)
		_ = s.Start(n2)
		require.Equal(s.t, quorums, s.healthyQuorums(isNormal), "a starting node must count as healthy")
		s.checkCommitsSoonAfter("a restart")

		_ = s.Kill(n1)
		_ = s.Kill(n2)
		_ = s.Start(n1)
		time.Sleep(10 * time.Millisecond) // n1 dials n2, which is still down
		_ = s.Start(n2)
		s.checkCommitsSoonAfter("a restart of both survivors")
	})
}

// While one of five members is paused, another loses its disk, and is removed and added again. Each step must
// be quick.
func TestSilentMemberDoesNotDelayReplacement(t *testing.T) {
	skipIfShort(t)
	runScenario(t, fiveNodes, noSetup, func(s *scenario) {
		leader, _ := s.awaitStableLeader()
		silent, lost := (leader+1)%5, (leader+2)%5
		backend := s.machines[leader].backend()
		within := func(limit time.Duration, what string, done func() bool) {
			began := s.Now()
			s.waitUntil(what, done)
			if took := s.Now() - began; took > limit {
				s.reportViolation("progress", "%s took %v, want at most %v", what, took, limit)
			}
		}
		_ = s.Stop(silent)
		_ = s.Kill(lost)
		removal := lease.MemberChange{Action: lease.MemberRemove, ID: nodeName(lost)}
		within(time.Second/2, "the removal", func() bool { return backend.ChangeMember(s.t.Context(), removal) == nil })
		s.wipe(lost)
		_ = s.Start(lost)
		within(time.Second, "the join request", func() bool { return len(backend.Pending()) > 0 })
		s.changeMember(lease.MemberReplace, lost, apiAddr(leader))
		within(2*time.Second, "the start of raft", func() bool { return s.machines[lost].backend() != nil })
	})
}
