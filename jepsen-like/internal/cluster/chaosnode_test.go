package cluster_test

import (
	"context"
	"crypto/rand"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/cluster"
	"github.com/leasenode/leasenode/jepsen-like/internal/history"
	"github.com/leasenode/leasenode/lease"
)

func dial(addr string) (net.Conn, error) {
	conn, err := net.Dial("tcp", addr)
	if err == nil {
		_ = conn.Close()
	}
	return conn, err
}

// A chaosnode that nothing is done to does what a leasenode does.
func TestAHealthyChaosnode(t *testing.T) {
	t.Parallel()
	s := start(t, chaos)
	client := s.client(s.Endpoints()...)
	first := s.acquire(client, "k")
	renewed, err := client.Renew(s.within(), lease.RenewRequest{Key: "k", Owner: "owner", Epoch: 1, TTL: time.Hour})
	s.do(err)
	if first.Record.Epoch != 1 || renewed.Record.LeaseUntil < first.Record.LeaseUntil {
		t.Errorf("%+v, %+v", first, renewed)
	}
	_, err = client.Release(s.within(), lease.ReleaseRequest{Key: "k", Owner: "owner", Epoch: 1})
	s.do(err)
	if second := s.acquire(client, "k"); second.Record.Epoch != 2 {
		t.Errorf("%+v", second)
	}
	leader := s.leader(-1)
	s.do(s.Terminate(leader))
	s.do(s.Start(leader))
	s.ready()
	if detail := s.exit(leader); !strings.HasPrefix(detail, "exit code 0: ") {
		t.Errorf("%q", detail)
	}
	if _, err := client.Renew(s.within(), lease.RenewRequest{Key: "k", Owner: "owner", Epoch: 2, TTL: time.Hour}); err != nil {
		t.Error(err)
	}
}

// now reads the cluster clock.
func (s *scene) now(client *client.Client) lease.Instant {
	s.t.Helper()
	result, err := client.Get(s.within(), lease.GetRequest{Key: "k"})
	if err != nil {
		s.t.Fatal(err)
	}
	return result.Now
}

func TestTheClockOfANode(t *testing.T) {
	t.Parallel()
	s := start(t, func(t *testing.T, c *cluster.Config) { chaos(t, c); c.Nodes = 1 })
	client := s.client(s.Direct()...)
	s.acquire(client, "k")
	s.do(s.SetClock(0, faults.ClockState{Rate: 9}))
	s.runsFast(client)
	s.do(s.SetClock(0, faults.ClockState{}))
	began, from := time.Now(), s.now(client)
	s.do(s.SetClock(0, faults.ClockState{Jump: 10 * time.Minute}))
	jumped := s.now(client).Sub(from)
	if most := 10*time.Minute + 2*time.Since(began) + time.Second; jumped < 10*time.Minute || jumped > most {
		t.Errorf("it has jumped by %v", jumped)
	}
	if err := s.SetClock(0, faults.ClockState{Rate: -2}); err == nil {
		t.Error("a clock goes back")
	}
	// A rate outlives a restart.
	s.do(s.SetClock(0, faults.ClockState{Rate: 9}))
	s.do(s.Kill(0))
	s.do(s.Start(0))
	s.ready()
	client = s.client(s.Direct()...)
	s.runsFast(client)
}

// runsFast waits until the clock of the cluster has gone on by some seconds, and fails the
// test if that was not by much more than the time that has passed.
func (s *scene) runsFast(client *client.Client) {
	s.t.Helper()
	from, began := s.now(client), time.Now()
	s.eventually("the clock goes on", func() bool { return s.now(client).Sub(from) > 5*time.Second })
	took := time.Since(began)
	if ran := s.now(client).Sub(from); ran < 3*took {
		s.t.Errorf("it ran for %v in %v, and was to be ten times as fast", ran, took)
	}
}

func TestTheDiskOfANodeFails(t *testing.T) {
	t.Parallel()
	s := start(t, chaos)
	leader := s.leader(-1)
	s.do(s.SetDisk(leader, faults.DiskFailing))
	s.acquire(s.client(s.Endpoints()...), "a")
	if detail := s.exit(leader); !strings.HasPrefix(detail, "exit code 10: ") || !strings.Contains(detail, "(injected)") {
		t.Errorf("%q", detail)
	}
	s.do(s.SetDisk(leader, faults.DiskHealthy))
	s.do(s.Start(leader))
	s.ready()
}

func TestTheDiskOfANodeIsReadOnly(t *testing.T) {
	t.Parallel()
	s := start(t, chaos)
	leader := s.leader(-1)
	s.do(s.SetDisk(leader, faults.DiskReadOnly))
	s.acquire(s.client(s.Endpoints()...), "a")
	if detail := s.exit(leader); !strings.HasPrefix(detail, "exit code 10: ") || !strings.Contains(detail, "read-only") {
		t.Errorf("%q", detail)
	}
	s.do(s.SetDisk(leader, faults.DiskHealthy))
	s.do(s.Start(leader))
	s.ready()
}

// A node is killed while taking a snapshot and while receiving one, but not after its disk heals.
// It recovers each time.
func TestANodeIsKilledInTheMiddleOfASnapshot(t *testing.T) {
	t.Parallel()
	s := start(t, chaos)
	client := s.client(s.Endpoints()...)
	node := (s.leader(-1) + 1) % s.Nodes()
	// The log is still too short for a snapshot, so this node cannot die before its disk heals.
	healed := (node + 1) % s.Nodes()
	s.do(s.SetDisk(healed, faults.DiskDeadly))
	s.do(s.SetDisk(healed, faults.DiskHealthy))
	died := func(at string) bool {
		return slices.ContainsFunc(s.told(), func(e history.NodeEvent) bool {
			return e.Node == s.Names()[node] && e.What == faults.Killed && strings.HasPrefix(e.Detail, "at a "+at)
		})
	}
	s.do(s.SetDisk(node, faults.DiskDeadly))
	direct := s.client(s.Direct()[node])
	key := s.acquire(client, rand.Text()).Record.Key
	s.eventually("it is killed", func() bool {
		// Write no faster than the node applies. If it lagged, it would receive a snapshot first.
		ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
		defer cancel()
		if got, err := direct.Get(ctx, lease.GetRequest{Key: key, Consistency: lease.Stale}); err == nil && got.Record.Epoch > 0 {
			for range 8 { // fewer than the entries that the leader keeps after a snapshot
				key = s.acquire(client, rand.Text()).Record.Key
			}
		}
		return died(faults.SnapshotTaken)
	})
	for range 200 { // until the others have forgotten what it needs
		s.acquire(client, rand.Text())
	}
	others := func(e history.NodeEvent) bool { return e.Node != s.Names()[node] && e.What == faults.SnapshotTaken }
	before := len(slices.DeleteFunc(s.told(), func(e history.NodeEvent) bool { return !others(e) }))
	s.eventually("both others take snapshots", func() bool {
		s.acquire(client, rand.Text())
		return len(slices.DeleteFunc(s.told(), func(e history.NodeEvent) bool { return !others(e) })) > before+4
	})
	s.eventually("it is killed again", func() bool {
		_, running := s.PID(node)
		if died(faults.SnapshotReceived) {
			return true
		}
		if !running { // it may also die in a snapshot of its own before the leader's arrives
			s.do(s.Start(node))
		}
		s.acquire(client, rand.Text())
		return false
	})
	s.do(s.SetDisk(node, faults.DiskHealthy))
	s.do(s.Start(node))
	s.ready()
	taken := len(s.told())
	s.eventually("it goes on to take snapshots", func() bool {
		s.acquire(client, rand.Text())
		return slices.ContainsFunc(s.told()[taken:], func(e history.NodeEvent) bool { return e.Node == s.Names()[node] && e.What == faults.SnapshotTaken })
	})
	if slices.Contains(s.whats(node), "exited") {
		t.Errorf("%v", s.whats(node))
	}
	s.eventually("the healed node has completed a snapshot", func() bool {
		return slices.Contains(s.whats(healed), faults.SnapshotTaken)
	})
	s.ready() // fails if a node has died
}

func TestTheDiskOfANodeHangs(t *testing.T) {
	t.Parallel()
	s := start(t, chaos)
	leader := s.leader(-1)
	s.do(s.SetDisk(leader, faults.DiskHanging))
	s.acquire(s.client(s.Endpoints()...), "a")
	s.leader(leader) // another node has taken over
}

// When a disk heals, a node that is exiting is restarted, and a running one is left alone.
func TestANodeIsStartedWhenItsDiskHeals(t *testing.T) {
	t.Parallel()
	s := start(t, chaos)
	leader := s.leader(-1)
	client := s.client(s.Endpoints()...)
	for range 3 {
		s.do(s.SetDisk(leader, faults.DiskFailing))
		s.acquireOrNot(client)
		s.do(s.SetDisk(leader, faults.DiskHealthy))
		s.do(s.Start(leader))
		s.ready()
	}
	pid, _ := s.PID(leader)
	s.do(s.SetDisk(leader, faults.DiskHanging))
	s.do(s.SetDisk(leader, faults.DiskHealthy))
	s.do(s.Start(leader))
	if again, _ := s.PID(leader); again != pid {
		t.Error("it was started anew")
	}
}

// acquireOrNot has the leader write, whatever comes of it.
func (s *scene) acquireOrNot(client *client.Client) {
	ctx, cancel := context.WithTimeout(s.t.Context(), 300*time.Millisecond)
	defer cancel()
	_, _ = client.Acquire(ctx, lease.AcquireRequest{Key: "any", Owner: "owner", TTL: time.Second})
}

func TestTheDiskOfANodeIsFullOrSlow(t *testing.T) {
	t.Parallel()
	s := start(t, func(t *testing.T, c *cluster.Config) { chaos(t, c); c.Nodes = 1 })
	client := s.client(s.Direct()...)
	s.acquire(client, "a")
	s.do(s.SetDisk(0, faults.DiskSlow))
	began := time.Now()
	s.acquire(client, "b")
	if took := time.Since(began); took < 100*time.Millisecond {
		t.Errorf("a write took %v", took)
	}
	s.do(s.SetDisk(0, faults.DiskFull))
	s.eventually("nothing is accepted", func() bool {
		ctx, cancel := context.WithTimeout(t.Context(), 500*time.Millisecond)
		defer cancel()
		_, err := client.Acquire(ctx, lease.AcquireRequest{Key: "c", Owner: "owner", TTL: time.Hour})
		return err != nil
	})
	s.do(s.SetDisk(0, faults.DiskHealthy))
	s.acquire(client, "d")
	if _, runs := s.PID(0); !runs {
		t.Error("it has ended")
	}
	if err := s.SetDisk(0, "wet"); err == nil {
		t.Error("a disk can be wet")
	}
}
