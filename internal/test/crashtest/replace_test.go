package crashtest_test

import (
	"context"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/proccluster"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// The CLI replaces all three nodes five times while 64 clients write. No write fails and no epoch is skipped.
func TestReplaceAllNodesFiveTimes(t *testing.T) {
	testsize.Full(t, "each node must keep up for 3 s; an integration test replaces all nodes once")
	const size, rounds, writers = 3, 5, 64
	c := newCluster(t, 2*size) // machines, of which half are in use
	c.Peers = proccluster.ClusterFlag(c.Nodes[:size])
	for k := range size {
		c.Start(k)
	}
	c.Init(0, 1, 2)
	c.AwaitServing()

	// The members move around the six machines: 3 replaces 0, 4 replaces 1, 5 replaces 2, 0 replaces 3, and so on. From
	// now on, a node that starts on machine k joins through the newest member, which is on the machine before k.
	c.Command = func(k int) proccluster.Command {
		newest := c.Nodes[(k+len(c.Nodes)-1)%len(c.Nodes)]
		args := c.Nodes[k].JoinArgs([]proccluster.Node{newest})
		return proccluster.Command{Path: c.Binary, Args: args}
	}

	var writing sync.WaitGroup
	defer writing.Wait()
	load, stop := context.WithCancel(t.Context())
	defer stop()
	shared := c.Dial()
	for w := range writers {
		writing.Go(func() {
			assert.NoError(t, countEpochs(load, shared, fmt.Sprint("k", w)))
		})
	}
	for i := range rounds * size {
		c.replaceNode(i % len(c.Nodes))
	}
}

// replaceNode replaces a node with a new one on the corresponding spare machine.
func (c *cluster) replaceNode(old int) {
	c.T.Helper()
	next := (old + len(c.Nodes)/2) % len(c.Nodes)
	c.Nodes[next].DataDir = c.T.TempDir()
	c.Start(next)
	c.awaitPending()
	operator := runbook{t: c.T, c: c}
	operator.pin()
	operator.shell(fmt.Sprintf("leasenode member add %s --timeout 90s\nleasenode member remove %s --timeout 90s", c.Nodes[next].ID, c.Nodes[old].ID))
	if code, output := c.AwaitExit(old); code != node.ExitRemoved {
		c.T.Fatalf("exit code of the removed node = %d, want ExitRemoved: %s", code, tail(output, 2000))
	}
}

// awaitPending waits until the leader has a join request. A follower may see it earlier.
func (c *cluster) awaitPending() {
	c.T.Helper()
	leader := c.Dial(c.Leader())
	c.Eventually("the leader has a join request", func(ctx context.Context) bool {
		status, err := leader.Status(ctx)
		return err == nil && len(status.Pending) > 0
	})
}

// countEpochs acquires and releases a key until ctx ends, and once more after that. It fails unless the grants have the
// epochs 1, 2, 3 and so on.
func countEpochs(ctx context.Context, c *client.Client, key string) error {
	pace := time.NewTicker(200 * time.Millisecond) // leave CPU time for the nodes
	defer pace.Stop()
	for epoch, last := uint64(1), false; !last; epoch++ {
		<-pace.C
		last = ctx.Err() != nil
		call, cancel := context.WithTimeout(context.WithoutCancel(ctx), time.Minute)
		result, err := c.Acquire(call, lease.AcquireRequest{Key: key, Owner: "writer", TTL: time.Hour})
		if err == nil {
			_, err = c.Release(call, lease.ReleaseRequest{Key: key, Owner: "writer", Epoch: result.Record.Epoch})
		}
		cancel()
		if err != nil {
			return fmt.Errorf("grant %d of %s: %w", epoch, key, err)
		}
		if result.Record.Epoch != epoch {
			return fmt.Errorf("grant %d of %s has epoch %d", epoch, key, result.Record.Epoch)
		}
	}
	return nil
}
