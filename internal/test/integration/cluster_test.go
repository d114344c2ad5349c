package integration_test

import (
	"context"
	"errors"
	"sync"
	"testing"
	"time"

	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/nodetest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

// cluster is a cluster of real nodes in this process: real sockets, real bbolt, real
// gRPC.
type cluster struct {
	*nodetest.Cluster
	t     testing.TB
	clock lease.Clock
	// options are those of the clients.
	options []client.Option
	// now is where the test clock is; nil without one.
	now *lease.Instant
	// change, if set, alters what a node is opened with.
	change func(cfg *node.Config, deps *node.Deps)
}

// newCluster returns a cluster of n nodes, n1 and so on, none of them started.
func newCluster(t testing.TB, n int) *cluster {
	t.Helper()
	c := &cluster{t: t, clock: lease.NewSystemClock()}
	c.Cluster = nodetest.New(t, n, func(_ int, cfg *node.Config, deps *node.Deps) {
		deps.Clock, deps.TestClock = c.clock, c.now != nil
		if c.change != nil {
			c.change(cfg, deps)
		}
	})
	return c
}

// startCluster returns a cluster of n running nodes with a leader.
func startCluster(t testing.TB, n int) *cluster {
	t.Helper()
	c := newCluster(t, n)
	c.startAll()
	return c
}

// startAll starts all nodes, and waits until each founder serves: calls on the wire are not repeated.
func (c *cluster) startAll() {
	c.t.Helper()
	c.StartNodes()
	c.leader()
	for i, p := range c.Peers[:c.InitialMembers] {
		client := c.Client([]int{i}, append([]client.Option{client.WithFixedEndpoints()}, c.options...)...)
		c.eventually(p.ID+" serves", func(ctx context.Context) bool {
			_, err := client.Get(ctx, lease.GetRequest{Key: "probe"})
			return err == nil
		})
	}
}

// stopClock has the nodes, none of which has started, keep time that only advance moves.
func (c *cluster) stopClock() { c.now = new(lease.Instant) }

// advance moves the cluster clock by exactly d.
func (c *cluster) advance(ctx context.Context, d time.Duration) error {
	if *c.now == 0 {
		result, err := c.dial().Get(ctx, lease.GetRequest{Key: "clock"})
		if err != nil {
			return err
		}
		*c.now = result.Now
	}
	*c.now = c.now.Add(d)
	failed := make([]error, len(c.Peers))
	var asked sync.WaitGroup
	for i := range c.Peers {
		if n := c.Node(i); n != nil {
			asked.Go(func() { failed[i] = n.AdvanceClock(ctx, *c.now) })
		}
	}
	asked.Wait()
	return errors.Join(failed...)
}

// dial returns a client of the given nodes; of all if none are given.
func (c *cluster) dial(nodes ...int) *client.Client {
	c.t.Helper()
	return c.Client(nodes, c.options...)
}

// leader waits until the cluster answers, and returns the number of its leader.
func (c *cluster) leader() int {
	c.t.Helper()
	client := c.dial()
	var leader int
	c.eventually("a leader that answers", func(ctx context.Context) bool {
		if _, err := client.Get(ctx, lease.GetRequest{Key: "probe"}); err != nil {
			return false
		}
		status, err := client.Status(ctx)
		if err != nil {
			return false
		}
		for i, p := range c.Peers {
			if p.ID == status.Leader {
				leader = i
				return true
			}
		}
		return false
	})
	return leader
}

func (c *cluster) within(d time.Duration) context.Context {
	ctx, cancel := context.WithTimeout(context.Background(), d)
	c.t.Cleanup(cancel)
	return ctx
}

// eventually polls until holds does, for a minute at most.
func (c *cluster) eventually(what string, holds func(ctx context.Context) bool) {
	c.t.Helper()
	ctx := c.within(time.Minute)
	polltest.Eventually(c.t, time.Minute, what, func() bool {
		try, cancel := context.WithTimeout(ctx, 5*time.Second)
		defer cancel()
		return ctx.Err() == nil && holds(try)
	})
}
