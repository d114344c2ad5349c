package sim

import (
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
)

// takesPart waits until node i has been added and has a term.
func (s *stage) takesPart(i int) {
	s.t.Helper()
	s.until(nodeName(i)+" takes part", func() bool { proc := s.machines[i].running(); return proc != nil && proc.term() > 0 })
}

// Two of five nodes are replaced while a third is cut off, and for that one the two still
// have the votes that they had. What answers under their names now knows nothing of what
// they had acknowledged: it must not elect the third.
func TestReplacedNodesDoNotVoteForTheirNames(t *testing.T) {
	// Who has joined gets no entries: it would know more than the third.
	silent := func(c *Cluster) {
		for _, m := range c.machines {
			m.filter = func(msg message) bool { return !strings.Contains(string(msg.to), "@") || m.host == 4 }
		}
	}
	play(t, 5, silent, func(s *stage) {
		s.leader()
		s.grants("k", 1)
		s.isolate(4)
		s.leader(4)
		latest := s.grants("k", 2)
		well := []string{apiAddr(0), apiAddr(1)}
		_ = s.Kill(2)
		s.wipe(2)
		_ = s.Start(2)
		s.change(lease.MemberReplace, 2, well...)
		s.takesPart(2)
		s.change(lease.MemberRemove, 3, well...)
		s.until("the removed node ends", func() bool { return s.machines[3].running() == nil })
		_ = s.Start(3)
		s.change(lease.MemberAdd, 3, well...)
		s.takesPart(3)
		// Its links to the first two stay cut: the entries that it lacks are waiting in them.
		s.isolate(0)
		s.isolate(1)
		for _, i := range []int{2, 3} {
			s.SetLink(4, i, faults.LinkState{})
			s.SetLink(i, 4, faults.LinkState{})
		}
		s.grantsAgain("k", latest, 4)
	})
}

// A node that was down when it was removed learns that from a handshake, at every start.
func TestARemovedNodeComesBack(t *testing.T) {
	play(t, 3, nil, func(s *stage) {
		s.sees(2, "k", s.grants("k", 1))
		_ = s.Kill(2)
		s.change(lease.MemberRemove, 2)
		if !s.endsAsRemoved(2) {
			s.caught("a removed node that runs", "it has not learned of its removal")
		}
		// The removed node does not store a peer's report, so the members must remember.
		if stored, err := peer.ReadIdentity(s.machines[0].dir); err != nil || len(stored.Current().Members) != 2 {
			s.caught("a removed node that runs", "a member has not stored the removal: %v", err)
		}
		if !s.endsAsRemoved(2) {
			s.caught("a removed node that runs", "it was admitted at its second start")
		}
	})
}

// onlyHeartbeats has all other messages of raft get lost while on is set.
func onlyHeartbeats(c *Cluster, on *atomic.Bool) {
	for _, m := range c.machines {
		m.filter = func(msg message) bool { return msg.heartbeat || !on.Load() }
	}
}

// A learner gets no vote while it gets no entries, or does not answer, and stops nobody.
func TestALearnerThatDoesNotCatchUp(t *testing.T) {
	var starved atomic.Bool
	starved.Store(true)
	play(t, 2, func(c *Cluster) { foundedBy(1)(c); onlyHeartbeats(c, &starved) }, func(s *stage) {
		s.change(lease.MemberAdd, 1)
		s.takesPart(1)
		s.rejected(lease.MemberPromote, 1, "has not yet replicated the entry that added it")
		s.isolate(1)
		s.rejected(lease.MemberPromote, 1, "does not respond")
		latest := s.grants("k", 2)
		s.mend(1)
		starved.Store(false)
		s.change(lease.MemberPromote, 1)
		s.sees(1, "k", latest)
	})
}

// addLearners adds nodes as learners, and waits until they have the log.
func (s *stage) addLearners(nodes ...int) {
	s.t.Helper()
	for _, i := range nodes {
		s.change(lease.MemberAdd, i)
	}
	latest := s.grants("added", 1)
	for _, i := range nodes {
		s.sees(i, "added", latest)
	}
}

// The leader and two learners are three of five members, and no majority.
func TestLearnersConfirmNoRead(t *testing.T) {
	play(t, 5, foundedBy(3), func(s *stage) {
		s.addLearners(3, 4)
		leader := s.leader()
		s.isolate((leader + 1) % 3)
		s.isolate((leader + 2) % 3)
		if s.reads(leader) {
			s.caught("a read without a majority", "only learners have answered")
		}
	})
}

// From the moment at which the leader has a fourth voter in its log, two are no majority, and
// no fifth is made.
func TestAPromotionThatIsNotCommitted(t *testing.T) {
	var starved atomic.Bool
	starveVoters := func(c *Cluster) { // a learner that stores no entries is not promoted
		foundedBy(3)(c)
		for _, m := range c.machines {
			m.limits.tuning.MinSilence = time.Minute // keeps the stalled leader in office
			m.filter = func(msg message) bool {
				return msg.heartbeat || !starved.Load() || strings.Contains(string(msg.to), "@")
			}
		}
	}
	play(t, 5, starveVoters, func(s *stage) {
		s.addLearners(3, 4)
		leader := s.leader()
		starved.Store(true)
		for _, i := range []int{3, 4} {
			if s.tryChange(lease.MemberPromote, i, apiAddr(leader)) == nil {
				t.Errorf("the promotion of %s is acknowledged", nodeName(i))
			}
		}
		if s.tryChange(lease.MemberDemote, 3, apiAddr(leader)) == nil {
			t.Error("the demotion of n4 is acknowledged, and its promotion can still be committed")
		}
		s.hasVoters("n1", "n2", "n3", "n4")
		s.isolate((leader + 1) % 3)
		s.isolate(3)
		if s.reads(leader) {
			s.caught("a read without a majority", "two of four voters have answered")
		}
	})
}

// Nobody else can tell a leader that it has moved.
func TestALeaderThatHasMoved(t *testing.T) {
	play(t, 1, nil, func(s *stage) {
		s.leader()
		s.restart(0, (*nodeHost).moveLocked)
		s.until("the members have the new address", func() bool {
			return s.status(0).Members[0].PeerAddr == s.machines[0].config.PeerAddr
		})
		s.grants("k", 1)
	})
}

// Without a log a learner has no reason to call anybody, and the leader dials its old address.
func TestALearnerMovesBeforeItHasALog(t *testing.T) {
	var starved atomic.Bool
	starved.Store(true)
	play(t, 2, func(c *Cluster) { foundedBy(1)(c); onlyHeartbeats(c, &starved) }, func(s *stage) {
		s.change(lease.MemberAdd, 1)
		s.takesPart(1)
		s.restart(1, func(m *nodeHost) { m.config.PeerAddr = m.config.ID + ":8000" })
		starved.Store(false)
		s.sees(1, "k", s.grants("k", 1))
	})
}
