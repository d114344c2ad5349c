package sim

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/lease"
)

// interruption is a temporary fault during a membership change.
type interruption func(s *scenario, roles changeRoles)

// changeRoles identifies the leader and the member being changed.
type changeRoles struct{ leader, subject int }

// crash kills and restarts the given nodes, if they are running.
func (s *scenario) crash(nodes ...int) {
	for _, i := range nodes {
		if s.machines[i].running() != nil {
			_ = s.Kill(i)
			defer s.machines[i].start()
		}
	}
	time.Sleep(time.Second)
}

// A cluster grows from three nodes to five and back. A fault interrupts each step, and a retry completes it.
// No epoch is skipped or reused.
func TestMembershipChangesSurviveInterruption(t *testing.T) {
	if testing.Short() {
		t.Skip("TestSeeds also interrupts membership changes")
	}
	for name, fault := range map[string]interruption{
		"the leader crashes":        func(s *scenario, r changeRoles) { s.crash(r.leader) },
		"the subject crashes":       func(s *scenario, r changeRoles) { s.crash(r.subject) },
		"all crash":                 func(s *scenario, _ changeRoles) { s.crash(0, 1, 2, 3, 4) },
		"the leader is partitioned": func(s *scenario, r changeRoles) { s.isolate(r.leader); time.Sleep(4 * time.Second); s.heal(r.leader) },
	} {
		for _, after := range []time.Duration{10 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond, 200 * time.Millisecond} {
			t.Run(fmt.Sprint(name, " after ", after), func(t *testing.T) {
				runScenario(t, 5, initialMembers(3), func(s *scenario) { s.growAndShrink(fault, after) })
			})
		}
	}
}

func (s *scenario) growAndShrink(fault interruption, after time.Duration) {
	epoch := s.grants("k", 1)
	step := func(action lease.MemberAction, i int) {
		for node := range s.machines { // so that a change takes long enough to be hit
			s.bothWays(node, faults.LinkState{Delay: 20 * time.Millisecond})
		}
		time.Sleep(3 * time.Second) // pending nodes retry, and learners catch up
		leader := s.leader()
		var wg sync.WaitGroup
		wg.Go(func() { _ = s.tryChange(action, i, apiAddr(leader)) })
		time.Sleep(after)
		fault(s, changeRoles{leader: leader, subject: i})
		wg.Wait()
		s.change(action, i)
		epoch++
		if got := s.grants("k", 1); got != epoch {
			s.caught("epochs", "epoch %d after %s %s, want %d", got, action, nodeName(i), epoch)
		}
	}
	for _, i := range []int{3, 4} {
		step(lease.MemberAdd, i)
		step(lease.MemberPromote, i)
	}
	s.checkVoters("n1", "n2", "n3", "n4", "n5")
	step(lease.MemberTransfer, 0)
	step(lease.MemberRemove, 0)
	step(lease.MemberDemote, 1)
	step(lease.MemberRemove, 1)
	s.checkVoters("n3", "n4", "n5")
}

// With two of five nodes down, only those two can be removed. They exit if they restart.
func TestRemoveTwoFailedNodesOfFive(t *testing.T) {
	runScenario(t, 5, nil, func(s *scenario) {
		latest := s.grants("k", 1)
		_, _ = s.Kill(3), s.Kill(4)
		s.checkRejected(lease.MemberRemove, 0, "would lose quorum")
		s.change(lease.MemberRemove, 3)
		s.change(lease.MemberRemove, 4)
		_ = s.Kill(0)
		if got := s.grants("k", 1); got != latest+1 {
			t.Errorf("granted epoch %d after %d, want the next epoch", got, latest)
		}
		if !s.exitsAsRemoved(3) || !s.exitsAsRemoved(4) {
			t.Error("a removed node is still running")
		}
	})
}

// With one of five nodes down, two concurrent removals preserve the quorum. A third is rejected.
func TestRemoveMembersConcurrently(t *testing.T) {
	runScenario(t, 5, nil, func(s *scenario) {
		s.change(lease.MemberTransfer, 0)
		_ = s.Kill(4)
		var operators sync.WaitGroup
		for _, i := range []int{2, 3} {
			operators.Go(func() {
				assert.NoError(t, s.tryChange(lease.MemberRemove, i, apiAddr(0)))
			})
		}
		operators.Wait()
		s.checkVoters("n1", "n2", "n5")
		s.checkRejected(lease.MemberRemove, 1, "would lose quorum")
	})
}

func TestAddMemberRejectsWrongAddress(t *testing.T) {
	runScenario(t, 2, initialMembers(1), func(s *scenario) {
		announce := func(addr string) {
			s.restart(1, func(m *nodeHost) { m.config.PeerAddr, m.config.PeerListen = addr, peerAddr(1) })
		}
		s.leader()
		announce(peerAddr(0))
		s.checkRejected(lease.MemberAdd, 1, "already used by member n1")
		announce("n2:1")
		s.checkRejected(lease.MemberAdd, 1, "cannot reach the node")
		announce(peerAddr(1))
		s.addLearners(1)
	})
}

// A voter misses the promotion of a new node, and later the two are the only quorum. The old voter's log is
// behind, so it must elect the new one.
func TestVoterElectsUnknownMember(t *testing.T) {
	for name, known := range map[string][]int{"unknown": nil, "known as a learner": {3}} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, 4, initialMembers(3), func(s *scenario) {
				s.restart(3, func(m *nodeHost) { m.config.Join = []string{peerAddr(1)} })
				s.addLearners(known...)
				s.awaitEpoch(0, "k", s.grants("k", 1))
				_ = s.Kill(0)
				s.change(lease.MemberAdd, 3)
				s.change(lease.MemberPromote, 3)
				s.change(lease.MemberRemove, 1)
				latest := s.grants("k", 1)
				_, _ = s.Kill(2), s.Kill(3) // the new one may have been the leader
				_ = s.Start(3)
				_ = s.Start(0)
				s.leader()
				if got := s.grants("k", 1); got != latest+1 {
					t.Errorf("granted epoch %d after %d, want the next epoch", got, latest)
				}
			})
		})
	}
}
