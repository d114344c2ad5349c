package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// Acknowledged writes survive a crash of all nodes. Writes that complete after the crash are discarded.
func TestCrashOfAllNodes(t *testing.T) {
	for _, log := range storage.LogKinds() {
		t.Run(string(log), func(t *testing.T) { crashAll(t, log) })
	}
}

func crashAll(t *testing.T, log storage.LogKind) {
	runScenarioOn(t, log, 3, nil, func(s *scenario) {
		leader := s.leader()
		latest := s.granted(leader, "k", "o", time.Hour).Record.Epoch
		for i := range s.machines {
			s.disk(i, faults.DiskHanging)
		}
		s.send(leader, "lost")
		time.Sleep(100 * time.Millisecond)
		for i := range s.machines {
			_ = s.Kill(i) // unblocks the killed process's disk writes
			s.disk(i, faults.DiskHealthy)
		}
		s.StartAll()
		leader = s.leader()
		ctx, cancel := withTimeout(time.Second)
		defer cancel()
		for key, want := range map[string]uint64{"k": latest, "lost": 0} {
			result, err := s.direct[leader].Get(ctx, lease.GetRequest{Key: key})
			if err != nil || result.Record.Epoch != want {
				s.t.Errorf("%s has epoch %d, %v, want %d", key, result.Record.Epoch, err, want)
			}
		}
	})
}

// pendingGrant is a grant of key "k" that only one follower has synced. The disks of the other two nodes hang.
type pendingGrant struct {
	*scenario
	old, ahead, behind int // the leader and the followers
}

// runPendingGrant calls act during a pendingGrant. Afterwards, all nodes must catch up, and the check
// for event must have evidence.
func runPendingGrant(t *testing.T, log storage.LogKind, event string, act func(pendingGrant)) {
	recorder := history.NewRecorder(nil)
	runScenarioWith(t, Config{Seed: 3, Nodes: 3, Log: log, Recorder: recorder}, nil, func(s *scenario) {
		leader := s.leader()
		time.Sleep(evidenceTime) // the members know each other's progress
		p := pendingGrant{s, leader, (leader + 1) % 3, (leader + 2) % 3}
		s.disk(p.old, faults.DiskHanging)
		s.disk(p.behind, faults.DiskHanging)
		ctx, cancel := withTimeout(time.Second)
		defer cancel()
		if _, err := s.direct[leader].Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Hour}); err == nil {
			s.caught("an early response", "a grant was returned that only one node has synced")
		}
		require.Greater(s.t, s.machines[p.ahead].synced.lastIndex(), s.machines[p.old].synced.lastIndex())

		act(p)

		s.StartAll()
		epoch := s.granted(s.leader(), "after", "o", time.Second).Record.Epoch
		for i := range s.machines {
			s.awaitEpoch(i, "after", epoch)
			require.Equal(s.t, p.owner(0), p.owner(i))
		}
		for _, e := range recorder.Run().Events {
			if e.What != "started" && e.What != "killed" {
				s.caught(e.What, "%s %s", e.Node, e.Detail)
			}
		}
		require.Contains(s.t, s.evidence.options(), evidencePrefix+event)
	})
}

// owner returns the owner of the key in the state of node i.
func (p pendingGrant) owner(i int) string {
	result, err := p.direct[i].Get(p.t.Context(), lease.GetRequest{Key: "k", Consistency: lease.Stale})
	require.NoError(p.t, err)
	return result.Record.Owner
}

// losePower kills these nodes, and then heals all disks.
func (p pendingGrant) losePower(nodes ...int) {
	for _, i := range nodes {
		_ = p.Kill(i)
	}
	p.disk(p.old, faults.DiskHealthy)
	p.disk(p.behind, faults.DiskHealthy)
}

// A leader that restarts with less than it has sent is not taken for a rollback, whichever followers crash too.
func TestLeaderRejoinsAfterLosingSentEntry(t *testing.T) {
	for _, log := range storage.LogKinds() {
		for followers := range 4 {
			t.Run(fmt.Sprintf("%s/followers=%02b", log, followers), func(t *testing.T) {
				runPendingGrant(t, log, appliedLost, func(p pendingGrant) {
					subsets := [][]int{{p.old}, {p.old, p.ahead}, {p.old, p.behind}, {p.old, p.ahead, p.behind}}
					p.losePower(subsets[followers]...)
				})
			})
		}
	}
}

// raft took the entry for committed, but a quorum has lost it, and grants its epoch to another owner.
func TestEntryThatLeaderLostCanBeReplaced(t *testing.T) {
	runPendingGrant(t, storage.LogBolt, appliedLost, func(p pendingGrant) {
		if p.owner(p.ahead) != "" {
			p.caught("a dirty read", "a follower has applied a grant that only it has synced")
		}
		p.isolate(p.ahead)
		p.losePower(p.old, p.behind)
		p.StartAll()
		require.EqualValues(p.t, 1, p.granted(p.leader(p.ahead), "k", "second", time.Hour).Record.Epoch)
		p.heal(p.ahead)
	})
}

// The next leader commits an entry that its predecessor is still writing.
func TestLeaderStepsDownDuringWrite(t *testing.T) {
	runPendingGrant(t, storage.LogBolt, earlyTerm, func(p pendingGrant) {
		p.disk(p.behind, faults.DiskHealthy)
		require.Equal(p.t, "first", p.owner(p.leader(p.old)))
		p.until("the leader steps down", func() bool { return !p.machines[p.old].running().elected() })
		p.disk(p.old, faults.DiskHealthy)
	})
}
