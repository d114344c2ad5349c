package integration_test

import (
	"context"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

func TestDeletedSnapshotIsTakenAgain(t *testing.T) {
	t.Parallel()
	c := &logCluster{cluster: newCluster(t, 1)}
	c.observed = observe(c.cluster, nil)
	observed, snapshots := c.change, ""
	c.change = func(cfg *node.Config, deps *node.Deps) {
		observed(cfg, deps)
		cfg.SnapshotMiB, deps.Tuning.TrailingBytes, deps.Tuning.SnapshotInterval = 1, 1, 50*time.Millisecond
		snapshots = filepath.Join(cfg.DataDir, "snapshots")
	}
	c.startAll()
	c.writeToSnapshot()
	if err := os.RemoveAll(snapshots); err != nil {
		t.Fatal(err)
	}
	c.eventually("another snapshot is taken", func(context.Context) bool {
		_, err := os.Stat(snapshots)
		return err == nil && c.gauge(0, "leasenode_snapshot_bytes") > 0
	})
	c.Stop(0)
	c.Start(0)
	if got, err := c.dial().Get(c.within(time.Minute), lease.GetRequest{Key: "key-0"}); err != nil || got.Record.Epoch == 0 {
		t.Errorf("Get() after the restart = epoch %d, %v, want a granted key", got.Record.Epoch, err)
	}
}
