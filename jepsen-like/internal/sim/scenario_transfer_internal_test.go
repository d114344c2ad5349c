package sim

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/lease"
)

// A leader transfers leadership by sending TimeoutNow to a follower, the target, which then starts an
// election. In these scenarios, the target fails at that very moment. The leader must not wait long for it.

// The leader's disk is slow, but just fast enough that its followers do not replace it. It begins a transfer,
// for one of three causes, and the target fails. Three of the five nodes are still healthy, so entries must
// keep committing, and another node must lead within 8 s.
func TestFailedTransferDoesNotStopWrites(t *testing.T) {
	causes := map[string]func(s *scenario, leader int){
		"slow disk": func(*scenario, int) {}, // the leader begins the transfer on its own
		"shutdown":  func(s *scenario, leader int) { _ = s.Terminate(leader) },
		"request": func(s *scenario, leader int) {
			backend := s.machines[leader].backend()
			change := lease.MemberChange{Action: lease.MemberTransfer, ID: nodeName((leader + 1) % s.Nodes())}
			s.wg.Go(func() { _ = backend.ChangeMember(s.t.Context(), change) })
		},
	}
	failures := map[string]func(c *Cluster, target int){
		"pause":     func(c *Cluster, target int) { _ = c.Stop(target) },
		"hung disk": func(c *Cluster, target int) { _ = c.SetDisk(target, faults.DiskHanging) },
	}
	for cause, beginTransfer := range causes {
		for failure, inject := range failures {
			t.Run(cause+"/"+failure, func(t *testing.T) {
				fault := &transferFault{inject: inject}
				runScenario(t, fiveNodes, fault.install, func(s *scenario) {
					leader, _ := s.awaitStableLeader()
					s.setDisk(leader, faults.DiskDelayed(time.Second))
					s.checkCommitsSoonAfter("the disk became slow")
					s.checkCommitsSoonAfter("the first slow commit") // the leader now knows its latency
					beginTransfer(s, leader)
					deadline := s.Now() + 8*time.Second
					for s.Now() < deadline {
						s.checkCommitsSoonAfter("the previous commit")
						time.Sleep(windowPause)
					}
					if !fault.injected.Load() {
						s.t.Error("the leader began no transfer")
					}
					if next, _ := s.Leader(s.t.Context()); next == leader {
						s.reportViolation("progress", "the slow node still leads, want a transfer to another voter")
					}
				})
			})
		}
	}
}

// A leader of three nodes shuts down, and the target of its transfer is paused. That leaves no quorum until
// the leader has exited and started again, so it must exit quickly.
func TestFailedTransferDoesNotDelayExit(t *testing.T) {
	fault := &transferFault{inject: func(c *Cluster, target int) { _ = c.Stop(target) }}
	runScenario(t, threeNodes, fault.install, func(s *scenario) {
		leader, _ := s.awaitStableLeader()
		time.Sleep(time.Second) // all voters report that they are electable
		_ = s.Terminate(leader)
		s.waitUntil("a transfer", fault.injected.Load)
		began := s.Now()
		s.waitUntil("the leader exits", func() bool { return s.machines[leader].running() == nil })
		if took := s.Now() - began; took >= time.Second {
			s.reportViolation("progress", "the leader exited after %v, want less than 1s", took)
		}
	})
}

// transferFault hits the target of the first leadership transfer, just before it receives TimeoutNow.
type transferFault struct {
	inject   func(c *Cluster, target int)
	injected atomic.Bool
}

// install watches the raft messages that each node sends. Its filter delivers them all.
func (f *transferFault) install(c *Cluster) {
	for _, m := range c.machines {
		m.filter = func(sent message) bool {
			if !sent.timeoutNow {
				return true
			}
			repeated := f.injected.Swap(true)
			if !repeated {
				target := slices.IndexFunc(c.machines, func(m *machine) bool { return m.config.ID == string(sent.to) })
				f.inject(c, target)
			}
			return true
		}
	}
}

// checkCommitsSoonAfter proposes an entry, and fails the scenario unless a new entry commits within commitBound (3 s).
// It waits longer than that, to report the actual time. after says, for that message, what has just happened.
func (s *scenario) checkCommitsSoonAfter(after string) {
	s.t.Helper()
	began := s.Now()
	keepWaiting := func() bool { return s.Now() < began+recoveryTimeout }
	s.awaitCommit(keepWaiting)
	if took := s.Now() - began; took >= commitBound {
		s.reportViolation("progress", "no commit for %v after %s, want less than %v", took, after, commitBound)
	}
}
