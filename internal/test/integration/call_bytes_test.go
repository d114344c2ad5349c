package integration_test

import (
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// TestWaitersAreBoundedInBytes has more of them come than there is room for, to the leader
// and to a follower: some are refused, and renewals have room all the same.
func TestWaitersAreBoundedInBytes(t *testing.T) {
	t.Parallel()
	const waiters = 60 // each counts as 16 KiB and more, of 307 KiB
	c := newCluster(t, 3)
	seen := observe(c, nil)
	inner := c.change
	c.change = func(cfg *node.Config, deps *node.Deps) {
		inner(cfg, deps)
		cfg.CallsMiB = 1
	}
	c.startAll()
	holder := c.dial()
	a, err := holder.Acquire(c.within(time.Minute), lease.AcquireRequest{Key: "k", Owner: "first", TTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	leader := c.leader()
	used := func(i int) float64 { return seen.count(t, c.Peers[i].ID, "leasenode_call_bytes") }
	for name, at := range map[string]int{"at the leader": leader, "at a follower": (leader + 1) % 3} {
		t.Run(name, func(t *testing.T) {
			ctx, cancel := context.WithCancel(c.within(time.Minute))
			var rejected atomic.Int64
			var waiting sync.WaitGroup
			client := c.only(at)
			count := func(err error) {
				if exhausted, ok := errors.AsType[*lease.ExhaustedError](err); ok && exhausted.Limit == 768<<10*2/5 {
					rejected.Add(1)
				}
			}
			for range waiters {
				waiting.Go(func() { // the client retries a rejection
					_, _ = client.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "other", TTL: time.Minute, Wait: time.Minute, OnAttempt: count})
				})
			}
			c.eventually("the room is taken", func(context.Context) bool { return rejected.Load() > 0 && used(at) > 280<<10 })
			if got := used(at); got > 1<<20 {
				t.Errorf("%v bytes are taken up, the bound is 1 MiB", got)
			}
			if _, err := client.Renew(ctx, lease.RenewRequest{Key: "k", Owner: "first", Epoch: a.Record.Epoch, TTL: time.Minute}); err != nil {
				t.Errorf("a renewal beside the waiters: %v", err)
			}
			cancel()
			waiting.Wait()
			for i := range c.Peers {
				c.eventually("the room is given back", func(context.Context) bool { return used(i) == 0 })
			}
		})
	}
}
