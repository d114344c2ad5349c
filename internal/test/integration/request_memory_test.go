package integration_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// One client floods a node with acquires that wait for a held key. The node must reject those beyond its memory limit,
// still serve the owner's renewal, and free all the memory afterward.
func TestWaiterMemoryIsLimited(t *testing.T) {
	t.Parallel()
	const (
		// The node has 1 MiB for calls, of which a quarter is reserved for renewals. One client can get 4/5 of the
		// rest, and its new waiters only half of that: 307 KiB.
		waiterLimit = (768 << 10) * 2 / 5
		waiters     = 60 // each counts as over 16 KiB, so fewer than 20 fit
	)
	for name, fromLeader := range map[string]int{"at the leader": 0, "at a follower": 1} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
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
				at := (c.leader() + fromLeader) % 3
				// used returns the bytes that the calls at node i count as.
				used := func(i int) float64 { return o.count(t, c.Peers[i].ID, "leasenode_call_bytes") }
				ctx, cancel := context.WithCancel(c.within(time.Minute))
				var rejected atomic.Int64
				var waiting sync.WaitGroup
				client := c.dialOnly(at)
				countRejection := func(err error) {
					if exhausted, ok := errors.AsType[*lease.ExhaustedError](err); ok && exhausted.Limit == waiterLimit {
						rejected.Add(1)
					}
				}
				// The client retries a rejection, so only OnAttempt sees it.
				wait := lease.AcquireRequest{
					Key: "k", Owner: "other", TTL: time.Minute, Wait: time.Minute, OnAttempt: countRejection,
				}
				for range waiters {
					waiting.Go(func() { _, _ = client.Acquire(ctx, wait) })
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
		})
	}
}
