package sim

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// These scenarios crash nodes in the middle of a write. A hanging disk keeps the write unsynced, so the crash
// loses it. Nodes are identified by their index, and s.direct[i] is a client of only node i.

// "k" is granted, and then all nodes crash while they are writing a grant of "lost". After the restart, "k" must still
// have its epoch, and "lost" must have none.
func TestCrashOfAllNodes(t *testing.T) {
	runScenario(t, threeNodes, noSetup, func(s *scenario) {
		leader := s.awaitLeader()
		latest := s.acquireUntilGranted(leader, "k", "o", time.Hour).Record.Epoch
		for i := range s.machines {
			s.setDisk(i, faults.DiskHanging)
		}
		s.acquireInBackground(leader, "lost")
		time.Sleep(100 * time.Millisecond)
		for i := range s.machines {
			_ = s.Kill(i) // unblocks the killed process's disk writes
			s.setDisk(i, faults.DiskHealthy)
		}
		s.StartAll()
		leader = s.awaitLeader()
		ctx, cancel := withTimeout(time.Second)
		defer cancel()
		for key, want := range map[string]uint64{"k": latest, "lost": 0} { // epoch 0 means never granted
			result, err := s.direct[leader].Get(ctx, lease.GetRequest{Key: key})
			if err != nil || result.Record.Epoch != want {
				s.t.Errorf("%s has epoch %d, %v, want %d", key, result.Record.Epoch, err, want)
			}
		}
	})
}

// pendingGrant is the state in which only one follower has synced a grant of the key "k" to the owner
// "first". That is possible because a leader sends an entry while it is still writing it.
type pendingGrant struct {
	*scenario
	old    int // the leader, whose disk hangs
	ahead  int // the follower that has synced the grant
	behind int // the other follower, whose disk hangs too
}

// runPendingGrant sets up a pendingGrant, and calls act. Afterward, all nodes must agree on the owner of "k", and none
// of the simulation's checks may have failed.
//
// To show that the scenario has reached the risky moment, it must also have run the check named event (durability.go):
//
//	eventAppliedLost  A leader must not have applied an entry whose write was lost.
//	eventEarlyTerm    A leader must not enter a later term before it has synced its entries.
func runPendingGrant(t *testing.T, event string, act func(pendingGrant)) {
	recorder := history.NewRecorder(nil)
	runScenarioWith(t, Config{Seed: 3, Nodes: 3, Recorder: recorder}, noSetup, func(s *scenario) {
		leader := s.awaitLeader()
		time.Sleep(evidenceTime) // until the members know each other's progress

		// With two disks hanging, the acquire reaches only the disk of p.ahead, and must not succeed.
		p := pendingGrant{scenario: s, old: leader, ahead: (leader + 1) % 3, behind: (leader + 2) % 3}
		s.setDisk(p.old, faults.DiskHanging)
		s.setDisk(p.behind, faults.DiskHanging)
		ctx, cancel := withTimeout(time.Second)
		defer cancel()
		if _, err := s.direct[leader].Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Hour}); err == nil {
			s.reportViolation("an early response", "a grant was returned that only one node has synced")
		}
		require.Greater(s.t, s.machines[p.ahead].synced.lastIndex(), s.machines[p.old].synced.lastIndex())

		act(p)

		// Once a node has applied a later grant, its owner of "k" is final.
		s.StartAll()
		epoch := s.acquireUntilGranted(s.awaitLeader(), "after", "o", time.Second).Record.Epoch
		for i := range s.machines {
			s.awaitEpoch(i, "after", epoch)
			require.Equal(s.t, p.owner(n1), p.owner(i))
		}

		// A check that fails records an event.
		for _, e := range recorder.Run().Events {
			if e.What != "started" && e.What != "killed" {
				s.reportViolation(e.What, "%s %s", e.Node, e.Detail)
			}
		}
		require.Contains(s.t, s.checks.options(), evidencePrefix+event)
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
	p.setDisk(p.old, faults.DiskHealthy)
	p.setDisk(p.behind, faults.DiskHealthy)
}

// A leader crashes, and loses an entry that it has already sent. After its restart, a follower therefore has more of
// its entries than it has itself. That resembles a node that runs on an old copy of its data, which must exit. This
// leader must rejoin instead, whichever of the followers have crashed too.
func TestLeaderRejoinsAfterLosingSentEntry(t *testing.T) {
	for followers := range 4 {
		t.Run(fmt.Sprintf("followers=%02b", followers), func(t *testing.T) {
			runPendingGrant(t, eventAppliedLost, func(p pendingGrant) {
				subsets := [][]int{{p.old}, {p.old, p.ahead}, {p.old, p.behind}, {p.old, p.ahead, p.behind}}
				p.losePower(subsets[followers]...)
			})
		})
	}
}

// raft counts the leader's unsynced write and the follower's synced one as a quorum. Then the leader crashes,
// and forms a quorum with the other follower. Neither has the grant, so they give epoch 1 to another owner.
// That is safe only if nobody has seen the first grant.
func TestEntryThatLeaderLostCanBeReplaced(t *testing.T) {
	runPendingGrant(t, eventAppliedLost, func(p pendingGrant) {
		if p.owner(p.ahead) != "" {
			p.reportViolation("a dirty read", "a follower has applied a grant that only it has synced")
		}
		p.isolate(p.ahead)
		p.losePower(p.old, p.behind)
		p.StartAll()
		leader := p.awaitLeaderOtherThan(p.ahead)
		require.EqualValues(p.t, 1, p.acquireUntilGranted(leader, "k", "second", time.Hour).Record.Epoch)
		p.heal(p.ahead)
	})
}

// Only the leader's disk keeps hanging. The followers elect a new leader, which commits the grant to "first" while the
// old leader is still writing it. The old leader must step down, but not enter the new term before that write is done.
func TestLeaderStepsDownDuringWrite(t *testing.T) {
	runPendingGrant(t, eventEarlyTerm, func(p pendingGrant) {
		p.setDisk(p.behind, faults.DiskHealthy)
		require.Equal(p.t, "first", p.owner(p.awaitLeaderOtherThan(p.old)))
		p.waitUntil("the leader steps down", func() bool { return !p.machines[p.old].running().isLeader() })
		p.setDisk(p.old, faults.DiskHealthy)
	})
}
