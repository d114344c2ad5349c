package integration_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// Waiters beyond the memory limit are rejected, and renewals still succeed.
func TestWaiterMemoryIsLimited(t *testing.T) {
	t.Parallel()
	const waiters = 60 // each uses over 16 KiB of a 307 KiB budget
	c := newCluster(t, 3)
	o := observe(c, nil)
	inner := c.configure
	c.configure = func(cfg *node.Config, deps *node.Deps) {
		inner(cfg, deps)
		cfg.CallsMiB = 1
	}
	c.startAll()
	holder := c.dial()
	a, err := holder.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Minute})
	require.NoError(t, err)
	leader := c.leader()
	used := func(i int) float64 { return o.count(t, c.Peers[i].ID, "leasenode_call_bytes") }
	for name, at := range map[string]int{"at the leader": leader, "at a follower": (leader + 1) % 3} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(c.within(time.Minute))
			var rejected atomic.Int64
			var waiting sync.WaitGroup
			client := c.dialOnly(at)
			countRejection := func(err error) {
				if exhausted, ok := errors.AsType[*lease.ExhaustedError](err); ok && exhausted.Limit == 768<<10*2/5 {
					rejected.Add(1)
				}
			}
			for range waiters {
				waiting.Go(func() { // the client retries a rejection
					_, _ = client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "other", TTL: time.Minute, Wait: time.Minute, OnAttempt: countRejection})
				})
			}
			c.eventually("the budget is exhausted", func(context.Context) bool { return rejected.Load() > 0 && used(at) > 280<<10 })
			if got := used(at); got > 1<<20 {
				t.Errorf("%v bytes in use, want at most 1 MiB", got)
			}
			if _, err := client.Renew(ctx, lease.RenewRequest{Key: "k", Owner: "first", Epoch: a.Record.Epoch, TTL: time.Minute}); err != nil {
				t.Errorf("Renew() with the budget exhausted = %v, want nil", err)
			}
			cancel()
			waiting.Wait()
			for i := range c.Peers {
				c.eventually("the budget is released", func(context.Context) bool { return used(i) == 0 })
			}
		})
	}
}
