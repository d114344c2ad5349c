package sim

import (
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/lease"
)

// interruption is a fault that hits a change of the members, and ends.
type interruption func(s *stage, roles changeRoles)

// changeRoles are the node that makes a change, and the one that it is about.
type changeRoles struct{ leader, subject int }

// crash kills those of the nodes that run, and starts them again.
func (s *stage) crash(nodes ...int) {
	for _, i := range nodes {
		if s.machines[i].running() != nil {
			_ = s.Kill(i)
			defer s.machines[i].start()
		}
	}
	time.Sleep(time.Second)
}

// A cluster grows from three nodes to five, and shrinks to three. A fault hits each step, earlier
// or later, and the same request finishes the step. No epoch is lost or repeated.
func TestEachChangeOfMembersIsInterrupted(t *testing.T) {
	if testing.Short() {
		t.Skip("the seeds interrupt changes of members too")
	}
	for name, fault := range map[string]interruption{
		"the leader crashes":    func(s *stage, r changeRoles) { s.crash(r.leader) },
		"the subject crashes":   func(s *stage, r changeRoles) { s.crash(r.subject) },
		"all crash":             func(s *stage, _ changeRoles) { s.crash(0, 1, 2, 3, 4) },
		"the leader is cut off": func(s *stage, r changeRoles) { s.isolate(r.leader); time.Sleep(4 * time.Second); s.mend(r.leader) },
	} {
		for _, after := range []time.Duration{10 * time.Millisecond, 50 * time.Millisecond, 100 * time.Millisecond, 200 * time.Millisecond} {
			t.Run(fmt.Sprint(name, " after ", after), func(t *testing.T) {
				play(t, 5, foundedBy(3), func(s *stage) { s.growAndShrink(fault, after) })
			})
		}
	}
}

func (s *stage) growAndShrink(fault interruption, after time.Duration) {
	epoch := s.grants("k", 1)
	step := func(action lease.MemberAction, i int) {
		for node := range s.machines { // so that a change takes long enough to be hit
			s.bothWays(node, faults.LinkState{Delay: 20 * time.Millisecond})
		}
		time.Sleep(3 * time.Second) // pending nodes ask again, and learners catch up
		leader := s.leader()
		var asked sync.WaitGroup
		asked.Go(func() { _ = s.tryChange(action, i, apiAddr(leader)) })
		time.Sleep(after)
		fault(s, changeRoles{leader: leader, subject: i})
		asked.Wait()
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
	s.hasVoters("n1", "n2", "n3", "n4", "n5")
	step(lease.MemberTransfer, 0)
	step(lease.MemberRemove, 0)
	step(lease.MemberDemote, 1)
	step(lease.MemberRemove, 1)
	s.hasVoters("n3", "n4", "n5")
}

// Two of five nodes are gone. They can be removed, and no other can. If they come back after all,
// they end.
func TestTwoOfFiveAreGone(t *testing.T) {
	play(t, 5, nil, func(s *stage) {
		latest := s.grants("k", 1)
		_, _ = s.Kill(3), s.Kill(4)
		s.rejected(lease.MemberRemove, 0, "would lose quorum")
		s.change(lease.MemberRemove, 3)
		s.change(lease.MemberRemove, 4)
		_ = s.Kill(0)
		if got := s.grants("k", 1); got != latest+1 {
			t.Errorf("epoch %d after %d", got, latest)
		}
		if !s.endsAsRemoved(3) || !s.endsAsRemoved(4) {
			t.Error("a removed node runs")
		}
	})
}

// Of five nodes one is down, and two operators each remove another at once. Either removal leaves
// a majority that answers, and so do both; a third is refused.
func TestTwoOperatorsAtOnce(t *testing.T) {
	play(t, 5, nil, func(s *stage) {
		s.change(lease.MemberTransfer, 0)
		_ = s.Kill(4)
		var operators sync.WaitGroup
		for _, i := range []int{2, 3} {
			operators.Go(func() {
				if err := s.tryChange(lease.MemberRemove, i, apiAddr(0)); err != nil {
					t.Error(err)
				}
			})
		}
		operators.Wait()
		s.hasVoters("n1", "n2", "n5")
		s.rejected(lease.MemberRemove, 1, "would lose quorum")
	})
}

func TestANewNodeWithAWrongAddress(t *testing.T) {
	play(t, 2, foundedBy(1), func(s *stage) {
		announce := func(addr string) {
			s.restart(1, func(m *nodeHost) { m.config.PeerAddr, m.config.PeerListen = addr, peerAddr(1) })
		}
		s.leader()
		announce(peerAddr(0))
		s.rejected(lease.MemberAdd, 1, "already used by member n1")
		announce("n2:1")
		s.rejected(lease.MemberAdd, 1, "cannot reach the node")
		announce(peerAddr(1))
		s.addLearners(1)
	})
}

// A voter is down while a node gets its vote, and later the two are the only majority. The old
// one cannot be elected, since its log is behind, so it has to elect the new one.
func TestAVoterElectsAMemberThatItDoesNotKnow(t *testing.T) {
	for name, known := range map[string][]int{"at all": nil, "as a voter": {3}} {
		t.Run(name, func(t *testing.T) {
			play(t, 4, foundedBy(3), func(s *stage) {
				s.restart(3, func(m *nodeHost) { m.config.Join = []string{peerAddr(1)} })
				s.addLearners(known...)
				s.sees(0, "k", s.grants("k", 1))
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
					t.Errorf("epoch %d after %d", got, latest)
				}
			})
		})
	}
}
