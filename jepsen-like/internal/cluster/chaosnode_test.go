package cluster_test

import (
	"context"
	"crypto/rand"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

// chaosnode is the build of the node that supports clock and disk faults. start returns a serving cluster of three real
// processes. s.Endpoints are their addresses behind proxies that inject network faults, and s.Direct bypasses those.
// s.acquire fails the test unless it gets the key, as "owner" for an hour. s.awaitExit returns a node's exit code and
// last log lines, and s.recorded all events of the nodes so far.

// storageExit is how the exit event begins after a failed write.
const storageExit = "exit code 10: "

// dial opens a connection, and closes it immediately.
func dial(addr string) (net.Conn, error) {
	conn, err := net.Dial("tcp", addr)
	if err == nil {
		_ = conn.Close()
	}
	return conn, err
}

// Without faults, chaosnode behaves like leasenode.
func TestChaosnodeServesWithoutFaults(t *testing.T) {
	t.Parallel()
	s := start(t, useChaosnode)
	client := s.client(s.Endpoints()...)
	s.acquire(client, "k")
	leader := s.awaitLeader()
	require.NoError(t, s.Terminate(leader))
	require.NoError(t, s.Start(leader))
	s.awaitReady()
	if detail := s.awaitExit(leader); !strings.HasPrefix(detail, "exit code 0: ") {
		t.Errorf("exit = %q, want code 0", detail)
	}
	_, err := client.Renew(s.ctx(), lease.RenewRequest{Key: "k", Owner: "owner", Epoch: 1, TTL: time.Hour})
	if err != nil {
		t.Error(err)
	}
}

// now reads the cluster clock.
func (s *fixture) now(client *client.Client) lease.Instant {
	s.t.Helper()
	result, err := client.Get(s.ctx(), lease.GetRequest{Key: "k"})
	require.NoError(s.t, err)
	return result.Now
}

func TestClockDriftsAndJumps(t *testing.T) {
	const tenTimesAsFast = 9 // gains 9 s per second
	t.Parallel()
	s := start(t, func(t *testing.T, c *cluster.Config) {
		useChaosnode(t, c)
		c.Nodes = 1
	})
	client := s.client(s.Direct()...)
	s.acquire(client, "k")
	require.NoError(t, s.SetClock(0, faults.ClockState{Rate: tenTimesAsFast}))
	s.assertClockIsFast(client)
	// Return to normal speed, and jump. The upper limit allows for the real time that passes between the two reads.
	require.NoError(t, s.SetClock(0, faults.ClockState{}))
	began := time.Now()
	from := s.now(client)
	require.NoError(t, s.SetClock(0, faults.ClockState{Jump: 10 * time.Minute}))
	jumped := s.now(client).Sub(from)
	if limit := 10*time.Minute + 2*time.Since(began) + time.Second; jumped < 10*time.Minute || jumped > limit {
		t.Errorf("clock jumped by %v, want about 10m", jumped)
	}
	if err := s.SetClock(0, faults.ClockState{Rate: -2}); err == nil {
		t.Error("SetClock accepted a rate that moves the clock backward")
	}
	// A rate outlives a restart.
	require.NoError(t, s.SetClock(0, faults.ClockState{Rate: tenTimesAsFast}))
	require.NoError(t, s.Kill(0))
	require.NoError(t, s.Start(0))
	s.awaitReady()
	client = s.client(s.Direct()...)
	s.assertClockIsFast(client)
}

// assertClockIsFast checks that the cluster clock advances much faster than real time. The clock is set to tenfold
// speed, but the check accepts threefold.
func (s *fixture) assertClockIsFast(client *client.Client) {
	s.t.Helper()
	from := s.now(client)
	began := time.Now()
	s.eventually("the clock advances", func() bool { return s.now(client).Sub(from) > 5*time.Second })
	took := time.Since(began)
	if ran := s.now(client).Sub(from); ran < 3*took {
		s.t.Errorf("clock advanced by %v in %v, want about ten times real time", ran, took)
	}
}

// The acquire makes the leader write to its failing disk, and so exit. It still succeeds, through the next leader.
func TestDiskFailureStopsNode(t *testing.T) {
	t.Parallel()
	s := start(t, useChaosnode)
	leader := s.awaitLeader()
	require.NoError(t, s.SetDisk(leader, faults.DiskFailing))
	s.acquire(s.client(s.Endpoints()...), "a")
	detail := s.awaitExit(leader)
	if !strings.HasPrefix(detail, storageExit) || !strings.Contains(detail, "(injected)") {
		t.Errorf("exit = %q, want code 10 and the injected error", detail)
	}
	require.NoError(t, s.SetDisk(leader, faults.DiskHealthy))
	require.NoError(t, s.Start(leader))
	s.awaitReady()
}

func TestDiskReadOnlyStopsNode(t *testing.T) {
	t.Parallel()
	s := start(t, useChaosnode)
	leader := s.awaitLeader()
	require.NoError(t, s.SetDisk(leader, faults.DiskReadOnly))
	s.acquire(s.client(s.Endpoints()...), "a")
	detail := s.awaitExit(leader)
	if !strings.HasPrefix(detail, storageExit) || !strings.Contains(detail, "read-only") {
		t.Errorf("exit = %q, want code 10 and a read-only error", detail)
	}
	require.NoError(t, s.SetDisk(leader, faults.DiskHealthy))
	require.NoError(t, s.Start(leader))
	s.awaitReady()
}

// A "deadly" disk kills its node in the middle of the next snapshot. The test causes snapshots by acquiring random
// keys, which makes the log grow. Most of its s.eventually loops therefore write, as well as check.
//
// One follower, node, gets a deadly disk, and goes through three phases:
//
//  1. It dies while it takes a snapshot of its own.
//  2. It falls behind, restarts, and dies while it receives the leader's snapshot.
//  3. Its disk heals, and it must recover.
//
// The other follower, healed, shows that the fault can be withdrawn. Its disk is deadly only for a moment at the start,
// so it must survive its snapshots.
func TestNodeRecoversFromKillDuringSnapshot(t *testing.T) {
	t.Parallel()
	s := start(t, useChaosnode)
	client := s.client(s.Endpoints()...)
	node := (s.awaitLeader() + 1) % s.Nodes()
	// The log is still too short for a snapshot, so this node cannot die before its disk heals.
	healed := (node + 1) % s.Nodes()
	require.NoError(t, s.SetDisk(healed, faults.DiskDeadly))
	require.NoError(t, s.SetDisk(healed, faults.DiskHealthy))
	// died reports whether the follower has killed itself at that step: taking a snapshot, or receiving one.
	died := func(at string) bool {
		return slices.ContainsFunc(s.recorded(), func(e history.NodeEvent) bool {
			return e.Node == s.Names()[node] && e.What == faults.Killed && strings.HasPrefix(e.Detail, "at a "+at)
		})
	}

	// Phase 1: write until the follower takes a snapshot of its own.
	require.NoError(t, s.SetDisk(node, faults.DiskDeadly))
	direct := s.client(s.Direct()[node])
	key := s.acquire(client, rand.Text()).Record.Key
	s.eventually("the node is killed", func() bool {
		// If the follower lagged, the leader would send it a snapshot before it takes its own. So write more only when
		// a stale read shows that it has applied the latest key.
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		got, err := direct.Get(ctx, lease.GetRequest{Key: key, Consistency: lease.Stale})
		if err == nil && got.Record.Epoch > 0 {
			for range 8 { // fewer than the entries that the leader keeps after a snapshot
				key = s.acquire(client, rand.Text()).Record.Key
			}
		}
		return died(faults.SnapshotTaken)
	})

	// Phase 2: write while the follower is down, until the others have deleted the entries that it needs. The leader
	// must then send it a snapshot. A chaosnode keeps only a short log (see chaosnode.go), and deletes the rest at each
	// snapshot. So write 200 entries, and then go on until the two others have taken five more snapshots in total.
	for range 200 {
		s.acquire(client, rand.Text())
	}
	isPeerSnapshot := func(e history.NodeEvent) bool {
		return e.Node != s.Names()[node] && e.What == history.SnapshotTaken
	}
	// peerSnapshots counts the snapshots that the two others have taken so far.
	peerSnapshots := func() int {
		return len(slices.DeleteFunc(s.recorded(), func(e history.NodeEvent) bool { return !isPeerSnapshot(e) }))
	}
	before := peerSnapshots()
	s.eventually("both others take snapshots", func() bool {
		s.acquire(client, rand.Text())
		return peerSnapshots() > before+4
	})
	// The follower's disk is still deadly. Restart the follower whenever it is down, until it dies in the leader's
	// snapshot.
	s.eventually("the node is killed again", func() bool {
		_, running := s.PID(node)
		if died(faults.SnapshotReceived) {
			return true
		}
		if !running { // it may also die in a snapshot of its own before the leader's arrives
			require.NoError(t, s.Start(node))
		}
		s.acquire(client, rand.Text())
		return false
	})
	// Phase 3: heal the follower's disk, restart it, and write until it completes a snapshot.
	require.NoError(t, s.SetDisk(node, faults.DiskHealthy))
	require.NoError(t, s.Start(node))
	s.awaitReady()
	earlierEvents := len(s.recorded())
	s.eventually("the node takes snapshots again", func() bool {
		s.acquire(client, rand.Text())
		return slices.ContainsFunc(s.recorded()[earlierEvents:], func(e history.NodeEvent) bool {
			return e.Node == s.Names()[node] && e.What == history.SnapshotTaken
		})
	})
	// The intended deaths are recorded as "killed". "exited" would mean that the node gave up with an error.
	if slices.Contains(s.eventKinds(node), "exited") {
		t.Errorf("events = %v, want no exit", s.eventKinds(node))
	}
	s.eventually("the healed node has completed a snapshot", func() bool {
		return slices.Contains(s.eventKinds(healed), history.SnapshotTaken)
	})
	s.awaitReady() // fails if a node has died
}

func TestDiskHangCausesFailover(t *testing.T) {
	t.Parallel()
	s := start(t, useChaosnode)
	leader := s.awaitLeader()
	require.NoError(t, s.SetDisk(leader, faults.DiskHanging))
	s.acquire(s.client(s.Endpoints()...), "a")
	s.awaitLeaderOtherThan(leader) // another node has taken over
}

// After a disk fault has healed, Start must restart the node only if the fault was fatal. All faults hit the node that
// leads at the beginning. It may be a follower after its first restart, but followers write the log too.
func TestStartAfterDiskHeals(t *testing.T) {
	t.Parallel()
	s := start(t, useChaosnode)
	leader := s.awaitLeader()
	client := s.client(s.Endpoints()...)
	// Just after a failed write, the node may still be running, but about to exit. Start must wait for that exit and
	// restart the node, or awaitReady fails.
	for range 3 {
		require.NoError(t, s.SetDisk(leader, faults.DiskFailing))
		s.tryAcquire(client)
		require.NoError(t, s.SetDisk(leader, faults.DiskHealthy))
		require.NoError(t, s.Start(leader))
		s.awaitReady()
	}
	// After a hang that was too brief to do harm, Start must leave the process alone.
	pid, _ := s.PID(leader)
	require.NoError(t, s.SetDisk(leader, faults.DiskHanging))
	require.NoError(t, s.SetDisk(leader, faults.DiskHealthy))
	require.NoError(t, s.Start(leader))
	if again, _ := s.PID(leader); again != pid {
		t.Error("Start restarted a running node")
	}
}

// tryAcquire triggers a log write and ignores the result.
func (s *fixture) tryAcquire(client *client.Client) {
	ctx, cancel := context.WithTimeout(s.t.Context(), 300*time.Millisecond)
	defer cancel()
	_, _ = client.Acquire(ctx, lease.AcquireRequest{Key: "any", Owner: "owner", TTL: time.Second})
}

func TestDiskFullOrSlowKeepsNodeRunning(t *testing.T) {
	t.Parallel()
	s := start(t, func(t *testing.T, c *cluster.Config) {
		useChaosnode(t, c)
		c.Nodes = 1
	})
	client := s.client(s.Direct()...)
	s.acquire(client, "a")
	require.NoError(t, s.SetDisk(0, faults.DiskSlow))
	began := time.Now()
	s.acquire(client, "b")
	if took := time.Since(began); took < 100*time.Millisecond {
		t.Errorf("Acquire took %v on a slow disk, want at least 100ms", took)
	}
	require.NoError(t, s.SetDisk(0, faults.DiskFull))
	s.eventually("acquires fail", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		_, err := client.Acquire(ctx, lease.AcquireRequest{Key: "c", Owner: "owner", TTL: time.Hour})
		return err != nil
	})
	require.NoError(t, s.SetDisk(0, faults.DiskHealthy))
	s.acquire(client, "d")
	if _, runs := s.PID(0); !runs {
		t.Error("the node exited")
	}
	if err := s.SetDisk(0, "unknown"); err == nil {
		t.Error("SetDisk accepted an unknown state")
	}
}
