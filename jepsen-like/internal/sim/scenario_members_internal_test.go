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

// These scenarios test membership changes. A node joins as a learner, which replicates the log but does not
// vote, and is then promoted to a voter. The setup initialMembers(n) starts the cluster with its first n
// nodes, while the others wait to be added. A machine's filter returns whether a raft message that it sends
// is delivered.

// isForAddedMember reports whether msg goes to a member that was added after the cluster was created. The raft
// ID of such a member is its name, "@" and a suffix that distinguishes it from earlier members of that name.
func isForAddedMember(msg message) bool { return strings.Contains(string(msg.to), "@") }

// awaitJoined waits until node i has been added and has a term.
func (s *scenario) awaitJoined(i int) {
	s.t.Helper()
	s.waitUntil(nodeName(i)+" has joined", func() bool {
		proc := s.machines[i].running()
		return proc != nil && proc.term() > 0
	})
}

// While n5 is partitioned and misses some grants, n3 and n4 are replaced by empty nodes of the same names. n5
// still counts those names as voters. If the replacements voted for it, n5 would lead without the grants, and
// reuse their epochs.
func TestReplacedNodesDoNotVoteForTheirNames(t *testing.T) {
	// Only n5 can send to the replacements. If they received the leader's entries, they would refuse to vote
	// for n5 just because its log is behind, and the test would prove nothing.
	starveReplacements := func(c *Cluster) {
		for _, m := range c.machines {
			m.filter = func(msg message) bool { return !isForAddedMember(msg) || m.host == n5 }
		}
	}
	runScenario(t, fiveNodes, starveReplacements, func(s *scenario) {
		s.awaitLeader()
		s.grantNTimes("k", 1)
		s.isolate(n5)
		s.awaitLeaderOtherThan(n5)
		latest := s.grantNTimes("k", 2)

		// Replace n3 in one step. The requests go to n1 and n2.
		healthy := []string{apiAddr(n1), apiAddr(n2)}
		_ = s.Kill(n3)
		s.wipe(n3)
		_ = s.Start(n3)
		s.changeMember(lease.MemberReplace, n3, healthy...)
		s.awaitJoined(n3)

		// Replace n4 by removing and adding it. The start of a removed node wipes its disk.
		s.changeMember(lease.MemberRemove, n4, healthy...)
		s.waitUntil("the removed node exits", func() bool { return s.machines[n4].running() == nil })
		_ = s.Start(n4)
		s.changeMember(lease.MemberReplace, n4, healthy...) // MemberAdd is rejected while n5 is partitioned
		s.awaitJoined(n4)

		// Connect n5 to the replacements only. Its cut links to n1 and n2 still hold the entries that it
		// lacks, and would deliver them if they healed.
		s.isolate(n1)
		s.isolate(n2)
		for _, i := range []int{n3, n4} {
			s.SetLink(n5, i, faults.LinkState{})
			s.SetLink(i, n5, faults.LinkState{})
		}
		s.checkNoEpochReuse("k", latest, n5)
	})
}

// A node that was down when it was removed learns that from a handshake, at every start.
func TestRemovedNodeExitsAtEveryStart(t *testing.T) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		s.awaitEpoch(n3, "k", s.grantNTimes("k", 1))
		_ = s.Kill(n3)
		s.changeMember(lease.MemberRemove, n3)
		if !s.exitsAsRemoved(n3) {
			s.reportViolation("a removed node that runs", "it has not learned of its removal")
		}

		// The removed node does not store what it has learned, so the two remaining members must remember the
		// removal.
		if stored, err := peer.ReadIdentity(s.machines[n1].dir); err != nil || len(stored.Current().Members) != 2 {
			s.reportViolation("a removed node that runs", "a member has not stored the removal: %v", err)
		}
		if !s.exitsAsRemoved(n3) {
			s.reportViolation("a removed node that runs", "it was admitted at its second start")
		}
	})
}

// starveLearner returns a setup in which n1 is the only initial member. While starved is set, all raft messages
// except heartbeats are dropped, so a learner receives no entries.
func starveLearner(starved *atomic.Bool) func(*Cluster) {
	return func(c *Cluster) {
		initialMembers(1)(c)
		for _, m := range c.machines {
			m.filter = func(msg message) bool { return msg.heartbeat || !starved.Load() }
		}
	}
}

// A lagging or unreachable learner is not promoted, and does not block writes.
func TestLearnerIsNotPromotedUntilCaughtUp(t *testing.T) {
	var starved atomic.Bool
	starved.Store(true)
	runScenario(t, twoNodes, starveLearner(&starved), func(s *scenario) {
		s.changeMember(lease.MemberAdd, n2)
		s.awaitJoined(n2)
		s.checkRejected(lease.MemberPromote, n2, "has not yet replicated the entry that added it")
		s.isolate(n2)
		s.checkRejected(lease.MemberPromote, n2, "does not respond")
		latest := s.grantNTimes("k", 2)
		s.heal(n2)
		starved.Store(false)
		s.changeMember(lease.MemberPromote, n2)
		s.awaitEpoch(n2, "k", latest)
	})
}

// addLearners adds nodes as learners, and waits until they have the log.
func (s *scenario) addLearners(nodes ...int) {
	s.t.Helper()
	for _, i := range nodes {
		s.changeMember(lease.MemberAdd, i)
	}
	latest := s.grantNTimes("added", 1)
	for _, i := range nodes {
		s.awaitEpoch(i, "added", latest)
	}
}

// The leader and two learners are three of five members, but not a quorum.
func TestLearnersConfirmNoRead(t *testing.T) {
	runScenario(t, fiveNodes, initialMembers(3), func(s *scenario) {
		s.addLearners(n4, n5)
		leader := s.awaitLeader()
		s.isolate((leader + 1) % 3)
		s.isolate((leader + 2) % 3)
		if s.servesRead(leader) {
			s.reportViolation("a read without a quorum", "only learners responded")
		}
	})
}

// Once the leader appends a fourth voter, two nodes are no longer a quorum, and further changes must wait.
func TestUncommittedPromotionChangesQuorum(t *testing.T) {
	var starved atomic.Bool

	// While starved is set, the initial voters receive no entries, so nothing commits. The learners still
	// receive them, because the leader would not try to promote a learner that lags.
	starveVoters := func(c *Cluster) {
		initialMembers(3)(c)
		for _, m := range c.machines {
			m.limits.tuning.MinSilence = time.Minute // prevents the stalled leader from being replaced
			m.filter = func(msg message) bool {
				return msg.heartbeat || !starved.Load() || isForAddedMember(msg)
			}
		}
	}
	runScenario(t, fiveNodes, starveVoters, func(s *scenario) {
		s.addLearners(n4, n5)
		leader := s.awaitLeader()
		starved.Store(true)

		// The promotion of n4 is appended, but cannot commit. That of n5 must not even be appended.
		for _, i := range []int{n4, n5} {
			if s.tryChangeMember(lease.MemberPromote, i, apiAddr(leader)) == nil {
				t.Errorf("promoting %s succeeded without a quorum, want an error", nodeName(i))
			}
		}
		if s.tryChangeMember(lease.MemberDemote, n4, apiAddr(leader)) == nil {
			t.Error("the demotion of n4 is acknowledged, and its promotion can still be committed")
		}
		s.checkVoters("n1", "n2", "n3", "n4")
		s.isolate((leader + 1) % 3)
		s.isolate(n4)
		if s.servesRead(leader) {
			s.reportViolation("a read without a quorum", "two of four voters responded")
		}
	})
}

// A leader must update its own address, because no other node reports it.
func TestLeaderAddressChange(t *testing.T) {
	runScenario(t, oneNode, noSetup, func(s *scenario) {
		s.awaitLeader()
		s.restart(n1, (*machine).moveLocked)
		s.waitUntil("the members have the new address", func() bool {
			return s.status(n1).Members[0].PeerAddr == s.machines[n1].config.PeerAddr
		})
		s.grantNTimes("k", 1)
	})
}

// A learner without a log knows no peers to dial, and the leader dials its old address.
func TestLearnerAddressChangeBeforeFirstEntry(t *testing.T) {
	var starved atomic.Bool
	starved.Store(true)
	runScenario(t, twoNodes, starveLearner(&starved), func(s *scenario) {
		s.changeMember(lease.MemberAdd, n2)
		s.awaitJoined(n2)
		s.restart(n2, func(m *machine) { m.config.PeerAddr = m.config.ID + ":8000" })
		starved.Store(false)
		s.awaitEpoch(n2, "k", s.grantNTimes("k", 1))
	})
}
