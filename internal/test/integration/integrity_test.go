package integration_test

import (
	"context"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// Comparing digests between nodes cannot find this: the running digest is still correct.
func TestANodeWithACorruptStateFileStopsAndRecoversOnRestart(t *testing.T) {
	t.Parallel()
	const owner = "the-rightful-owner"
	c := newCluster(t, 1)
	c.change = func(_ *node.Config, deps *node.Deps) { deps.Tuning.MaintenanceInterval = 10 * time.Millisecond }
	c.startAll()
	ctx := c.within(2 * time.Minute)
	if _, err := c.dial().Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: owner, TTL: time.Hour}); err != nil {
		t.Fatal(err)
	}
	file, err := os.OpenFile(filepath.Join(c.Config(0).DataDir, "state", "state-1.db"), os.O_RDWR, 0)
	if err != nil {
		t.Fatal(err)
	}
	defer file.Close()
	c.eventually("the node stops", func(context.Context) bool { // the record may still be in the write buffer
		content, _ := os.ReadFile(file.Name())
		for _, at := range regexp.MustCompile(owner).FindAllIndex(content, -1) {
			_, _ = file.WriteAt([]byte("T"), int64(at[0]))
		}
		return c.Node(0).Err() != nil
	})
	if err := c.Node(0).Err(); node.ExitCode(err) != node.ExitStorage || !strings.Contains(err.Error(), "restart the node") {
		t.Errorf("exit code %d: %v", node.ExitCode(err), err)
	}
	c.Stop(0)
	c.startAll()
	if got, err := c.dial().Get(ctx, lease.GetRequest{Key: "k"}); err != nil || got.Record.Owner != owner {
		t.Errorf("after the restart: %v, %v", got.Record, err)
	}
}
