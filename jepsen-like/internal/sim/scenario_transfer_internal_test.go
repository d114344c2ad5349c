package sim

import (
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/lease"
)

// The leader's disk is just fast enough that its followers do not replace it. The target of its
// transfer fails when it is told to campaign, and three healthy nodes remain.
func TestFailedTransferDoesNotStopWrites(t *testing.T) {
	skipIfShort(t)
	causes := map[string]func(s *scenario, leader int){
		"slow disk": func(*scenario, int) {},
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
	for cause, begin := range causes {
		for failure, inject := range failures {
			t.Run(cause+"/"+failure, func(t *testing.T) {
				fault := &transferFault{inject: inject}
				runScenario(t, 5, fault.install, func(s *scenario) {
					leader, _ := s.settled()
					s.disk(leader, faults.DiskDelayed(time.Second))
					s.checkCommits("the disk became slow")
					s.checkCommits("the first slow commit") // the leader now knows its latency
					begin(s, leader)
					for began := s.Now(); s.Now() < began+8*time.Second; time.Sleep(windowPause) {
						s.checkCommits("the previous commit")
					}
					if !fault.injected.Load() {
						s.t.Error("the leader began no transfer")
					}
					if next, _ := s.Leader(s.t.Context()); next == leader {
						s.caught("progress", "the slow node still leads, want a transfer to another voter")
					}
				})
			})
		}
	}
}

// Without the paused target, there is no quorum until the leader has exited and started again.
func TestFailedTransferDoesNotDelayExit(t *testing.T) {
	fault := &transferFault{inject: func(c *Cluster, target int) { _ = c.Stop(target) }}
	runScenario(t, 3, fault.install, func(s *scenario) {
		leader, _ := s.settled()
		time.Sleep(time.Second) // all voters report that they are electable
		_ = s.Terminate(leader)
		s.until("a transfer", fault.injected.Load)
		began := s.Now()
		s.until("the leader exits", func() bool { return s.machines[leader].running() == nil })
		if took := s.Now() - began; took >= time.Second {
			s.caught("progress", "the leader exited after %v, want less than 1s", took)
		}
	})
}

// transferFault hits the target of the first leadership transfer, just before it receives TimeoutNow.
type transferFault struct {
	inject   func(c *Cluster, target int)
	injected atomic.Bool
}

func (f *transferFault) install(c *Cluster) {
	for _, m := range c.machines {
		m.filter = func(sent message) bool {
			if !sent.timeoutNow {
				return true
			}
			if repeated := f.injected.Swap(true); !repeated {
				f.inject(c, slices.IndexFunc(c.machines, func(m *nodeHost) bool { return m.config.ID == string(sent.to) }))
			}
			return true
		}
	}
}

// checkCommits fails the scenario unless a new entry commits within commitBound.
func (s *scenario) checkCommits(after string) {
	s.t.Helper()
	began := s.Now()
	s.commitsWhile(func() bool { return s.Now() < began+recovery })
	if took := s.Now() - began; took >= commitBound {
		s.caught("progress", "no commit for %v after %s, want less than %v", took, after, commitBound)
	}
}
