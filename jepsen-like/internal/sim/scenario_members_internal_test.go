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

// awaitJoined waits until node i has been added and has a term.
func (s *scenario) awaitJoined(i int) {
	s.t.Helper()
	s.until(nodeName(i)+" has joined", func() bool { proc := s.machines[i].running(); return proc != nil && proc.term() > 0 })
}

// Two of five nodes are replaced while a third is partitioned and still counts them as voters. The
// replacements lack the entries that their predecessors acknowledged, so they must not elect the third.
func TestReplacedNodesDoNotVoteForTheirNames(t *testing.T) {
	// The replacements receive no entries, or their logs would be ahead of the third node's.
	silent := func(c *Cluster) {
		for _, m := range c.machines {
			m.filter = func(msg message) bool { return !strings.Contains(string(msg.to), "@") || m.host == 4 }
		}
	}
	runScenario(t, 5, silent, func(s *scenario) {
		s.leader()
		s.grants("k", 1)
		s.isolate(4)
		s.leader(4)
		latest := s.grants("k", 2)
		healthy := []string{apiAddr(0), apiAddr(1)}
		_ = s.Kill(2)
		s.wipe(2)
		_ = s.Start(2)
		s.change(lease.MemberReplace, 2, healthy...)
		s.awaitJoined(2)
		s.change(lease.MemberRemove, 3, healthy...)
		s.until("the removed node exits", func() bool { return s.machines[3].running() == nil })
		_ = s.Start(3)
		s.change(lease.MemberAdd, 3, healthy...)
		s.awaitJoined(3)
		// Its links to the first two nodes stay cut, because they buffer the entries that it lacks.
		s.isolate(0)
		s.isolate(1)
		for _, i := range []int{2, 3} {
			s.SetLink(4, i, faults.LinkState{})
			s.SetLink(i, 4, faults.LinkState{})
		}
		s.checkNoEpochReuse("k", latest, 4)
	})
}

// A node that was down when it was removed learns that from a handshake, at every start.
func TestRemovedNodeExitsAtEveryStart(t *testing.T) {
	runScenario(t, 3, nil, func(s *scenario) {
		s.awaitEpoch(2, "k", s.grants("k", 1))
		_ = s.Kill(2)
		s.change(lease.MemberRemove, 2)
		if !s.exitsAsRemoved(2) {
			s.caught("a removed node that runs", "it has not learned of its removal")
		}
		// The removed node does not store a peer's report, so the members must remember.
		if stored, err := peer.ReadIdentity(s.machines[0].dir); err != nil || len(stored.Current().Members) != 2 {
			s.caught("a removed node that runs", "a member has not stored the removal: %v", err)
		}
		if !s.exitsAsRemoved(2) {
			s.caught("a removed node that runs", "it was admitted at its second start")
		}
	})
}

// onlyHeartbeats drops all Raft messages except heartbeats while on is set.
func onlyHeartbeats(c *Cluster, on *atomic.Bool) {
	for _, m := range c.machines {
		m.filter = func(msg message) bool { return msg.heartbeat || !on.Load() }
	}
}

// A lagging or unreachable learner is not promoted, and does not block writes.
func TestLearnerIsNotPromotedUntilCaughtUp(t *testing.T) {
	var starved atomic.Bool
	starved.Store(true)
	runScenario(t, 2, func(c *Cluster) { initialMembers(1)(c); onlyHeartbeats(c, &starved) }, func(s *scenario) {
		s.change(lease.MemberAdd, 1)
		s.awaitJoined(1)
		s.checkRejected(lease.MemberPromote, 1, "has not yet replicated the entry that added it")
		s.isolate(1)
		s.checkRejected(lease.MemberPromote, 1, "does not respond")
		latest := s.grants("k", 2)
		s.heal(1)
		starved.Store(false)
		s.change(lease.MemberPromote, 1)
		s.awaitEpoch(1, "k", latest)
	})
}

// addLearners adds nodes as learners, and waits until they have the log.
func (s *scenario) addLearners(nodes ...int) {
	s.t.Helper()
	for _, i := range nodes {
		s.change(lease.MemberAdd, i)
	}
	latest := s.grants("added", 1)
	for _, i := range nodes {
		s.awaitEpoch(i, "added", latest)
	}
}

// The leader and two learners are three of five members, but not a quorum.
func TestLearnersConfirmNoRead(t *testing.T) {
	runScenario(t, 5, initialMembers(3), func(s *scenario) {
		s.addLearners(3, 4)
		leader := s.leader()
		s.isolate((leader + 1) % 3)
		s.isolate((leader + 2) % 3)
		if s.servesRead(leader) {
			s.caught("a read without a quorum", "only learners responded")
		}
	})
}

// Once the leader appends a fourth voter, two nodes are no longer a quorum, and further changes must wait.
func TestUncommittedPromotionChangesQuorum(t *testing.T) {
	var starved atomic.Bool
	starveVoters := func(c *Cluster) { // a learner that stores no entries is not promoted
		initialMembers(3)(c)
		for _, m := range c.machines {
			m.limits.tuning.MinSilence = time.Minute // prevents the stalled leader from being replaced
			m.filter = func(msg message) bool {
				return msg.heartbeat || !starved.Load() || strings.Contains(string(msg.to), "@")
			}
		}
	}
	runScenario(t, 5, starveVoters, func(s *scenario) {
		s.addLearners(3, 4)
		leader := s.leader()
		starved.Store(true)
		for _, i := range []int{3, 4} {
			if s.tryChange(lease.MemberPromote, i, apiAddr(leader)) == nil {
				t.Errorf("promoting %s succeeded without a quorum, want an error", nodeName(i))
			}
		}
		if s.tryChange(lease.MemberDemote, 3, apiAddr(leader)) == nil {
			t.Error("the demotion of n4 is acknowledged, and its promotion can still be committed")
		}
		s.checkVoters("n1", "n2", "n3", "n4")
		s.isolate((leader + 1) % 3)
		s.isolate(3)
		if s.servesRead(leader) {
			s.caught("a read without a quorum", "two of four voters responded")
		}
	})
}

// A leader must update its own address, because no other node reports it.
func TestLeaderAddressChange(t *testing.T) {
	runScenario(t, 1, nil, func(s *scenario) {
		s.leader()
		s.restart(0, (*nodeHost).moveLocked)
		s.until("the members have the new address", func() bool {
			return s.status(0).Members[0].PeerAddr == s.machines[0].config.PeerAddr
		})
		s.grants("k", 1)
	})
}

// A learner without a log knows no peers to dial, and the leader dials its old address.
func TestLearnerAddressChangeBeforeFirstEntry(t *testing.T) {
	var starved atomic.Bool
	starved.Store(true)
	runScenario(t, 2, func(c *Cluster) { initialMembers(1)(c); onlyHeartbeats(c, &starved) }, func(s *scenario) {
		s.change(lease.MemberAdd, 1)
		s.awaitJoined(1)
		s.restart(1, func(m *nodeHost) { m.config.PeerAddr = m.config.ID + ":8000" })
		starved.Store(false)
		s.awaitEpoch(1, "k", s.grants("k", 1))
	})
}
