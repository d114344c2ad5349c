package sim

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

// These scenarios grow and shrink a cluster. A node is added as a learner, which does not vote, and is then
// promoted to a voter. The setup initialMembers(n) starts the cluster with its first n nodes, while the
// others wait to be added.

// interruption is a temporary fault during a membership change.
type interruption func(s *scenario, roles changeRoles)

// changeRoles identifies the leader and the member being changed.
type changeRoles struct{ leader, subject int }

// crash kills those of the nodes that are running, and restarts them a second later.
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
	testsize.Full(t, "runs 16 scenarios with five nodes")
	for name, fault := range map[string]interruption{
		"the leader crashes":  func(s *scenario, r changeRoles) { s.crash(r.leader) },
		"the subject crashes": func(s *scenario, r changeRoles) { s.crash(r.subject) },
		"all crash":           func(s *scenario, _ changeRoles) { s.crash(n1, n2, n3, n4, n5) },
		"the leader is partitioned": func(s *scenario, r changeRoles) {
			s.isolate(r.leader)
			time.Sleep(4 * time.Second)
			s.heal(r.leader)
		},
	} {
		for _, after := range []time.Duration{
			10 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond, 200 * time.Millisecond,
		} {
			t.Run(fmt.Sprint(name, " after ", after), func(t *testing.T) {
				runScenario(t, fiveNodes, initialMembers(3), func(s *scenario) { s.growAndShrink(fault, after) })
			})
		}
	}
}

// growAndShrink adds n4 and n5, and removes n1 and n2. Each change is hit by fault when the time after has
// passed since its request. It is then retried until it succeeds, and the next grant must have the next
// epoch.
func (s *scenario) growAndShrink(fault interruption, after time.Duration) {
	epoch := s.grantNTimes("k", 1)
	step := func(action lease.MemberAction, i int) {
		for node := range s.machines { // so that a change takes long enough to be hit
			s.setPeerLinks(node, faults.LinkState{Delay: 20 * time.Millisecond})
		}
		time.Sleep(3 * time.Second) // pending nodes retry, and learners catch up
		leader := s.awaitLeader()
		var wg sync.WaitGroup
		wg.Go(func() { _ = s.tryChangeMember(action, i, apiAddr(leader)) })
		time.Sleep(after)
		fault(s, changeRoles{leader: leader, subject: i})
		wg.Wait()
		s.changeMember(action, i)
		epoch++
		if got := s.grantNTimes("k", 1); got != epoch {
			s.reportViolation("epochs", "epoch %d after %s %s, want %d", got, action, nodeName(i), epoch)
		}
	}
	for _, i := range []int{n4, n5} {
		step(lease.MemberAdd, i)
		step(lease.MemberPromote, i)
	}
	s.checkVoters("n1", "n2", "n3", "n4", "n5")
	step(lease.MemberTransfer, n1)
	step(lease.MemberRemove, n1)
	step(lease.MemberDemote, n2)
	step(lease.MemberRemove, n2)
	s.checkVoters("n3", "n4", "n5")
}

// With two of five nodes down, only those two can be removed. They exit if they restart.
func TestRemoveTwoFailedNodesOfFive(t *testing.T) {
	runScenario(t, fiveNodes, noSetup, func(s *scenario) {
		latest := s.grantNTimes("k", 1)
		_ = s.Kill(n4)
		_ = s.Kill(n5)
		s.checkRejected(lease.MemberRemove, n1, "would lose quorum")
		s.changeMember(lease.MemberRemove, n4)
		s.changeMember(lease.MemberRemove, n5)
		_ = s.Kill(n1)
		if got := s.grantNTimes("k", 1); got != latest+1 {
			t.Errorf("granted epoch %d after %d, want the next epoch", got, latest)
		}
		if !s.exitsAsRemoved(n4) || !s.exitsAsRemoved(n5) {
			t.Error("a removed node is still running")
		}
	})
}

// With one of five nodes down, two concurrent removals preserve the quorum. A third is rejected.
func TestRemoveMembersConcurrently(t *testing.T) {
	runScenario(t, fiveNodes, noSetup, func(s *scenario) {
		s.changeMember(lease.MemberTransfer, n1)
		_ = s.Kill(n5)
		var operators sync.WaitGroup
		for _, i := range []int{n3, n4} {
			operators.Go(func() {
				assert.NoError(t, s.tryChangeMember(lease.MemberRemove, i, apiAddr(n1)))
			})
		}
		operators.Wait()
		s.checkVoters("n1", "n2", "n5")
		s.checkRejected(lease.MemberRemove, n2, "would lose quorum")
	})
}

// n2 always listens on its own address, but announces first that of n1, and then a port on which nothing
// listens.
func TestAddMemberRejectsWrongAddress(t *testing.T) {
	runScenario(t, twoNodes, initialMembers(1), func(s *scenario) {
		announce := func(addr string) {
			s.restart(n2, func(m *machine) { m.config.PeerAddr, m.config.PeerListen = addr, peerAddr(n2) })
		}
		s.awaitLeader()
		announce(peerAddr(n1))
		s.checkRejected(lease.MemberAdd, n2, "already used by member n1")
		announce("n2:1")
		s.checkRejected(lease.MemberAdd, n2, "cannot reach the node")
		announce(peerAddr(n2))
		s.addLearners(n2)
	})
}

// n1 is down while n4 becomes a voter, and later the two are the only quorum. n1's log is behind, so it must
// vote for n4, although it knows n4 only as a learner, or not at all.
func TestVoterElectsUnknownMember(t *testing.T) {
	for name, known := range map[string][]int{"unknown": nil, "known as a learner": {n4}} {
		t.Run(name, func(t *testing.T) {
			runScenario(t, fourNodes, initialMembers(3), func(s *scenario) {
				s.restart(n4, func(m *machine) {
					m.config.Join = []string{peerAddr(n2)} // not through n1, which will be down
				})
				s.addLearners(known...)
				s.awaitEpoch(n1, "k", s.grantNTimes("k", 1))
				_ = s.Kill(n1)
				s.changeMember(lease.MemberReplace, n4) // MemberAdd is rejected while n1 is down
				s.changeMember(lease.MemberPromote, n4)
				s.changeMember(lease.MemberRemove, n2)
				latest := s.grantNTimes("k", 1)
				_ = s.Kill(n3)
				_ = s.Kill(n4) // forces an election, even if n4 was the leader
				_ = s.Start(n4)
				_ = s.Start(n1)
				s.awaitLeader()
				if got := s.grantNTimes("k", 1); got != latest+1 {
					t.Errorf("granted epoch %d after %d, want the next epoch", got, latest)
				}
			})
		})
	}
}
