package integration_test

import (
	"context"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
	"github.com/leasenode/leasenode/raftnet"
)

// After a snapshot, a node compacts its log: it deletes the entries that the snapshot covers, except for a "tail" that
// lets a lagging follower catch up. The tests follow that in these metrics:
//
//	log_entries, log_data_bytes           the whole log, including the tail
//	log_replay_entries, log_replay_bytes  the part after the latest snapshot

// countingTransport counts the snapshots that it sends.
type countingTransport struct {
	raftnet.Transport
	snapshots *atomic.Int64
}

func (c *countingTransport) InstallSnapshot(
	id raft.ServerID,
	target raft.ServerAddress,
	args *raft.InstallSnapshotRequest,
	resp *raft.InstallSnapshotResponse,
	data io.Reader,
) error {
	c.snapshots.Add(1)
	return c.Transport.InstallSnapshot(id, target, args, resp, data)
}

// logCluster is a cluster that compacts its log as early as possible.
type logCluster struct {
	*cluster
	*telemetry
	sent atomic.Int64 // snapshots
}

// startLogCluster starts nodes that snapshot after 1 MiB of entries and retain tailMiB.
func startLogCluster(t *testing.T, tailMiB uint64) *logCluster {
	c := &logCluster{cluster: newCluster(t, 3)}
	c.telemetry = observe(c.cluster, nil)
	inner := c.configure
	c.configure = func(cfg *node.Config, deps *node.Deps) {
		inner(cfg, deps)
		cfg.SnapshotMiB = 1
		cfg.LogTailMiB = tailMiB
		newTransport := deps.NewTransport
		deps.NewTransport = func(port *peer.Port, logger hclog.Logger) raftnet.Transport {
			return &countingTransport{newTransport(port, logger), &c.sent}
		}
	}
	c.startAll()
	t.Cleanup(c.dumpLogMetrics)
	return c
}

// dumpLogMetrics prints each node's log metrics if the test has failed.
func (c *logCluster) dumpLogMetrics() {
	if !c.t.Failed() {
		return
	}
	for i, p := range c.Peers {
		for _, name := range []string{
			"applied_index", "log_entries", "log_data_bytes", "log_replay_bytes", "snapshot_bytes",
			"snapshot_failures_total",
		} {
			c.t.Logf("%s: %s %v", p.ID, name, c.gauge(i, "leasenode_"+name))
		}
	}
}

// gauge returns the value of a metric on node i.
func (c *logCluster) gauge(i int, name string) float64 {
	c.t.Helper()
	return c.count(c.t, c.Peers[i].ID, name)
}

// write grows the log by about kib KiB, in entries of up to 64 KiB, without growing the state.
func (c *logCluster) write(kib int) {
	c.t.Helper()
	const writers = 16
	client := c.dial()
	big := map[string]string{"a": strings.Repeat("x", 4000)}
	var written sync.WaitGroup
	for w := range writers {
		written.Go(func() {
			key := fmt.Sprintf("key-%d", w)
			// Each acquire adds about 4,000 bytes.
			for range kib << 10 / 4000 / writers {
				ctx := c.within(time.Minute)
				a, err := client.Acquire(ctx, lease.AcquireRequest{
					Key:        key,
					Owner:      "o",
					TTL:        time.Minute,
					Attributes: big,
				})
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

// awaitCatchUp waits until node i reaches the leader's applied index.
func (c *logCluster) awaitCatchUp(i int) {
	c.t.Helper()
	const applied = "leasenode_applied_index"
	c.eventually("the node catches up", func(context.Context) bool {
		return c.gauge(i, applied) >= c.gauge(c.leader(), applied)
	})
}

// After 8 MiB of writes, each node must have a snapshot, a tail, at most 1 MiB to replay, and at most 5 MiB in all.
func TestLogSizeIsLimited(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startLogCluster(t, 1)
		c.write(8 << 10)
		for i, p := range c.Peers {
			c.awaitCatchUp(i)
			c.eventually(p.ID+" compacts its log", func(context.Context) bool {
				m := c.gather(t, p.ID)
				// If a follower has lagged, a node's tail can be missing or too long until its next snapshot.
				if m.count("leasenode_log_replay_entries") >= m.count("leasenode_log_entries") ||
					m.count("leasenode_log_data_bytes") > 5<<20 {
					c.write(128) // toward that snapshot
					return false
				}
				return m.count("leasenode_log_replay_bytes") <= 1<<20 && m.count("leasenode_snapshot_bytes") > 0
			})
		}
	})
}

// writeToSnapshot writes about 1 MiB, until the leader has taken another snapshot.
func (c *logCluster) writeToSnapshot() {
	c.t.Helper()
	const replay = "leasenode_log_replay_bytes"
	leader := c.leader()
	noneDue := func(context.Context) bool { return c.gauge(leader, replay) < 1<<20 }
	c.eventually("no earlier snapshot is pending", noneDue)
	before := 0.0
	for {
		now := c.gauge(leader, replay)
		if now < before || now >= 1<<20 { // a snapshot has lowered the gauge, or is due
			break
		}
		before = now
		c.write(128)
	}
	c.eventually("the snapshot is taken", noneDue)
}

// stopFollower stops node i, and lets the leader notice. For a follower that it takes for responsive, the leader would
// keep a longer tail.
func (c *logCluster) stopFollower(i int) {
	c.Stop(i)
	time.Sleep(5 * time.Second)
}

// Only a follower that is behind the retained log receives a snapshot.
func TestFollowerCatchesUpFromLogTail(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startLogCluster(t, 2)

		// The follower misses about 1 MiB, which fits in the tail of 2 MiB.
		c.write(1 << 10)
		behind := (c.leader() + 1) % 3
		c.awaitCatchUp(behind)
		c.stopFollower(behind)
		before := c.sent.Load()
		c.writeToSnapshot()
		c.Start(behind)
		c.awaitCatchUp(behind)
		if got := c.sent.Load() - before; got != 0 {
			t.Errorf("a follower within the log tail received %d snapshots, want 0", got)
		}

		// The follower misses 5 MiB, which does not fit.
		c.stopFollower(behind)
		before = c.sent.Load()
		c.write(5 << 10)
		c.eventually("the leader compacts its log", func(context.Context) bool {
			return c.gauge(c.leader(), "leasenode_log_data_bytes") < 4<<20
		})
		c.Start(behind)
		c.awaitCatchUp(behind)
		if got := c.sent.Load() - before; got == 0 {
			t.Error("a follower 5 MiB behind received no snapshot: the log was not compacted")
		}
	})
}

// Compaction deletes the log entry that lists the members. After all nodes restart, they must still know the members,
// and be able to change them.
func TestMembershipSurvivesLogCompaction(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := startLogCluster(t, 1)
		c.write(3 << 10)
		for i, p := range c.Peers {
			c.eventually(p.ID+" compacts its log", func(context.Context) bool {
				return c.gauge(i, "leasenode_log_entries") < c.gauge(i, "leasenode_applied_index")
			})
		}
		for i := range c.Peers { // not in the loop above, where a lagging node still needs a leader
			c.Stop(i)
		}
		c.startAll()
		follower := (c.leader() + 1) % 3
		c.changeMember(c.dial(), lease.MemberDemote, c.Peers[follower].ID)
		c.eventually("the follower is a learner", func(ctx context.Context) bool {
			status, err := c.dial().Status(ctx)
			return err == nil && len(status.Members) == 3 && status.Members[follower].Role == "learner"
		})
	})
}

// The snapshot directory of a running node is deleted. The node must take a new snapshot, and keep its keys through a
// restart.
func TestDeletedSnapshotIsTakenAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := &logCluster{cluster: newCluster(t, 1)}
		c.telemetry = observe(c.cluster, nil)
		observed := c.configure
		var snapshots string // the directory
		c.configure = func(cfg *node.Config, deps *node.Deps) {
			observed(cfg, deps)
			cfg.SnapshotMiB = 1
			deps.Tuning.TrailingBytes = 1
			deps.Tuning.SnapshotInterval = 50 * time.Millisecond
			snapshots = filepath.Join(cfg.DataDir, "snapshots")
		}
		c.startAll()
		c.writeToSnapshot()
		require.NoError(t, os.RemoveAll(snapshots))
		c.eventually("another snapshot is taken", func(context.Context) bool {
			_, err := os.Stat(snapshots)
			return err == nil && c.gauge(0, "leasenode_snapshot_bytes") > 0
		})
		c.Stop(0)
		c.Start(0)
		got, err := c.dial().Get(c.within(time.Minute), lease.GetRequest{Key: "key-0"})
		if err != nil || got.Record.Epoch == 0 {
			t.Errorf("Get() after the restart = epoch %d, %v, want a granted key", got.Record.Epoch, err)
		}
	})
}
