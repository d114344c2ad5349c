package integration_test

import (
	"context"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/consensus/peer"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
	"github.com/leasenode/leasenode/raftnet"
)

// counted is a transport that counts the snapshots that it sends.
type counted struct {
	raftnet.Transport
	snapshots *atomic.Int64
}

func (c *counted) InstallSnapshot(id raft.ServerID, target raft.ServerAddress, args *raft.InstallSnapshotRequest, resp *raft.InstallSnapshotResponse, data io.Reader) error {
	c.snapshots.Add(1)
	return c.Transport.InstallSnapshot(id, target, args, resp, data)
}

// logCluster is a cluster whose nodes keep as little log as they may.
type logCluster struct {
	*cluster
	*observed
	sent atomic.Int64 // snapshots
}

// startLogCluster has snapshots be taken after 1 MiB of entries, and so many stay in the log.
func startLogCluster(t *testing.T, tailMiB uint64) *logCluster {
	c := &logCluster{cluster: newCluster(t, 3)}
	c.observed = observe(c.cluster, nil)
	seen := c.change
	c.change = func(cfg *node.Config, deps *node.Deps) {
		seen(cfg, deps)
		cfg.SnapshotMiB, cfg.LogTailMiB = 1, tailMiB
		inner := deps.NewTransport
		deps.NewTransport = func(port *peer.Port, logger hclog.Logger) raftnet.Transport {
			return &counted{inner(port, logger), &c.sent}
		}
	}
	c.startAll()
	t.Cleanup(c.tellLogs)
	return c
}

// tellLogs says after a failure what each node has of its log.
func (c *logCluster) tellLogs() {
	if !c.t.Failed() {
		return
	}
	for i, p := range c.Peers {
		for _, name := range []string{"applied_index", "log_entries", "log_data_bytes", "log_replay_bytes", "snapshot_bytes", "snapshot_failures_total"} {
			c.t.Logf("%s: %s %v", p.ID, name, c.gauge(i, "leasenode_"+name))
		}
	}
}

// gauge returns what a node's metric says.
func (c *logCluster) gauge(i int, name string) float64 {
	c.t.Helper()
	return c.count(c.t, c.Peers[i].ID, name)
}

// write has the log grow by about that many KiB, in entries of up to 64 KiB, while the state
// stays small.
func (c *logCluster) write(kib int) {
	c.t.Helper()
	const writers = 16
	client, big := c.dial(), map[string]string{"a": strings.Repeat("x", 4000)}
	var written sync.WaitGroup
	for w := range writers {
		written.Go(func() {
			key := fmt.Sprintf("key-%d", w)
			for range kib << 10 / 4000 / writers {
				ctx := c.within(time.Minute)
				a, err := client.Acquire(ctx, lease.AcquireRequest{Key: key, Owner: "o", TTL: time.Minute, Attributes: big})
				if err == nil {
					_, err = client.Release(ctx, lease.ReleaseRequest{Key: key, Owner: "o", Epoch: a.Record.Epoch})
				}
				if err != nil {
					c.t.Errorf("write to %s: %v", key, err)
					return
				}
			}
		})
	}
	written.Wait()
}

// caughtUp waits until node i has applied what the leader has.
func (c *logCluster) caughtUp(i int) {
	c.t.Helper()
	const applied = "leasenode_applied_index"
	c.eventually("the node catches up", func(context.Context) bool { return c.gauge(i, applied) >= c.gauge(c.leader(), applied) })
}

func TestTheLogIsBoundedInBytes(t *testing.T) {
	if testing.Short() {
		t.Skip("TestMembersAreKnownBehindASnapshot has logs that lose their beginning, too")
	}
	t.Parallel()
	c := startLogCluster(t, 1)
	c.write(8 << 10)
	for i, p := range c.Peers {
		c.caughtUp(i)
		c.eventually(p.ID+" shortens its log", func(context.Context) bool {
			m := c.gather(t, p.ID)
			if m.count("leasenode_log_replay_entries") >= m.count("leasenode_log_entries") || m.count("leasenode_log_data_bytes") > 5<<20 {
				c.write(128) // after a follower has lagged, the tails are normal again from the next snapshot
				return false
			}
			return m.count("leasenode_log_replay_bytes") <= 1<<20 && m.count("leasenode_snapshot_bytes") > 0
		})
	}
}

// writeToSnapshot writes until the leader has taken another snapshot: some 1 MiB.
func (c *logCluster) writeToSnapshot() {
	c.t.Helper()
	const replay = "leasenode_log_replay_bytes"
	leader := c.leader()
	noneDue := func(context.Context) bool { return c.gauge(leader, replay) < 1<<20 }
	c.eventually("no earlier snapshot is pending", noneDue)
	for before := 0.0; ; c.write(128) {
		now := c.gauge(leader, replay)
		if now < before || now >= 1<<20 { // it is taken, or due
			break
		}
		before = now
	}
	c.eventually("the snapshot is taken", noneDue)
}

// TestAFollowerCatchesUpFromTheTail is told from one that is further behind.
func TestAFollowerCatchesUpFromTheTail(t *testing.T) {
	if testing.Short() {
		t.Skip("TestMembersAreKnownBehindASnapshot has logs that lose their beginning, and jepsen-like followers that are sent snapshots")
	}
	t.Parallel()
	c := startLogCluster(t, 2)
	c.write(1 << 10)
	behind := (c.leader() + 1) % 3
	c.caughtUp(behind)
	c.Stop(behind)
	before := c.sent.Load()
	c.writeToSnapshot()
	c.Start(behind)
	c.caughtUp(behind)
	if got := c.sent.Load() - before; got != 0 {
		t.Errorf("a follower that was a snapshot behind was sent %d", got)
	}
	c.Stop(behind)
	before = c.sent.Load()
	c.write(5 << 10)
	c.eventually("the leader shortens its log", func(context.Context) bool { return c.gauge(c.leader(), "leasenode_log_data_bytes") < 4<<20 })
	c.Start(behind)
	c.caughtUp(behind)
	if got := c.sent.Load() - before; got == 0 {
		t.Error("a follower that was 5 MiB behind was sent no snapshot: the log is not shortened")
	}
}

// TestMembersAreKnownBehindASnapshot changes the members after all nodes were started again with
// logs that no longer have the entry that named them.
func TestMembersAreKnownBehindASnapshot(t *testing.T) {
	// Not parallel: its writes take all the CPU they get, and other clusters would lose their leaders.
	c := startLogCluster(t, 1)
	c.write(3 << 10)
	for i, p := range c.Peers {
		c.eventually(p.ID+" drops the beginning of its log", func(context.Context) bool {
			return c.gauge(i, "leasenode_log_entries") < c.gauge(i, "leasenode_applied_index")
		})
	}
	for i := range c.Peers { // only now: a lagging node needs a leader
		c.Stop(i)
	}
	c.startAll()
	follower := (c.leader() + 1) % 3
	c.changeMember(c.dial(), lease.MemberDemote, c.Peers[follower].ID)
	c.eventually("it has no vote", func(ctx context.Context) bool {
		status, err := c.dial().Status(ctx)
		return err == nil && len(status.Members) == 3 && status.Members[follower].Role == "learner"
	})
}
