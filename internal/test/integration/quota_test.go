package integration_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// These tests add quotas to the access policy of a real cluster. c.as(identity, i) is a client of node i that
// authenticates as identity.

// startWithQuota returns a cluster of three, and a function that waits until any node has a metric.
func startWithQuota(t *testing.T, quota string) (c *policyCluster, awaitMetric func(string)) {
	c = newPolicyCluster(t, 3)
	c.write(policy + "quotas: [" + quota + "]\n")
	withPolicy := c.configure
	o := observe(c.cluster, nil)
	observed := c.configure
	c.configure = func(cfg *node.Config, deps *node.Deps) {
		withPolicy(cfg, deps)
		observed(cfg, deps)
	}
	c.startAll()
	return c, func(want string) {
		t.Helper()
		c.eventually(want, func(context.Context) bool {
			return strings.Contains(o.metrics("n1")+o.metrics("n2")+o.metrics("n3"), want)
		})
	}
}

func orderRequest(n int) lease.AcquireRequest {
	return lease.AcquireRequest{Key: fmt.Sprint("orders/", n), Owner: "worker-1", TTL: time.Minute}
}

// Twelve acquires of new keys, half of which may wait, are spread over all nodes. Exactly five must succeed. After the
// leader restarts, twelve more must all be rejected.
func TestKeyQuotaIsClusterWide(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, awaitMetric := startWithQuota(t, "{prefix: orders/, keys: 5}")
		var granted atomic.Int64
		for round := range 2 {
			var calls sync.WaitGroup
			for i := range 12 {
				worker := c.as("worker-1", i%3)
				ctx := c.within(time.Minute)
				req := orderRequest(100*round + i)
				req.Wait = time.Duration(i%2) * time.Minute
				calls.Go(func() {
					if _, err := worker.Acquire(ctx, req); err == nil {
						granted.Add(1)
					} else if !strings.Contains(err.Error(), `quota "keys"`) {
						t.Error(err)
					}
				})
			}
			calls.Wait()
			if granted.Load() != 5 {
				t.Fatalf("round %d: %d keys were granted, want 5", round, granted.Load())
			}
			if leader := c.leader(); round == 0 {
				c.Stop(leader)
				c.Start(leader)
			}
		}
		awaitMetric(`leasenode_quota_keys{prefix="orders/"} 5`)
		awaitMetric(`leasenode_quota_rejections_total{identity="worker-1",quota="keys"}`)
	})
}

// The quota is two keys, and five are acquired, each an hour after the previous. That works only if the cluster makes
// room by "retiring" (deleting) the keys whose leases have expired.
func TestKeyQuotaRetiresFreeKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c := newPolicyCluster(t, 3)
		c.write(policy + "quotas: [{prefix: orders/, keys: 2}]\n")
		c.pauseClock()
		c.startAll()
		worker := c.as("worker-1", 0)
		for i := range 5 {
			c.eventually(fmt.Sprint("order ", i, " is granted"), func(ctx context.Context) bool {
				if c.advance(ctx, time.Hour) != nil {
					return false
				}
				_, err := worker.Acquire(ctx, orderRequest(i))
				return err == nil
			})
		}
	})
}

// TestWaiterAndWatchQuotas starts two waits and two watches for an identity that may have one of
// each.
func TestWaiterAndWatchQuotas(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, awaitMetric := startWithQuota(t, "{identities: [worker-1], waiters: 1, watches: 1}")
		ctx, cancel := context.WithCancel(c.within(time.Minute))
		var calls sync.WaitGroup
		defer calls.Wait()
		defer cancel()
		req := orderRequest(1)
		watcher := c.as("worker-1", 0)
		_, err := watcher.Acquire(ctx, req)
		require.NoError(t, err)
		req.Wait = time.Minute
		watched := make(chan error)
		for i := range 2 {
			worker := c.as("worker-1", i)
			calls.Go(func() { _, _ = worker.Acquire(ctx, req) })
			calls.Go(func() {
				for _, err := range watcher.Watch(ctx, lease.WatchRequest{Key: req.Key}) {
					select {
					case watched <- err:
					case <-ctx.Done():
					}
					break
				}
			})
		}
		for _, quota := range []string{"waiters", "watches"} {
			awaitMetric(`leasenode_quota_rejections_total{identity="worker-1",quota="` + quota + `"}`)
			awaitMetric("leasenode_quota_" + quota + `{identity="worker-1"} 1`)
		}
		for range 2 { // the second watch begins when the first has ended
			select {
			case err := <-watched:
				assert.NoError(t, err)
			case <-ctx.Done():
				t.Fatal("a watch has not begun")
			}
		}
	})
}

// worker-1 exceeds its request rate, so that its acquires and reads are rejected. It must still be able to renew and
// release a lease, which another identity has acquired in its name.
func TestRateQuotaSparesRenewalsAndReleases(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _ := startWithQuota(t, "{identities: [worker-1], requests_per_second: 1}")
		worker := c.as("worker-1", 0)
		ctx := c.within(time.Minute)
		req := orderRequest(1)
		_, err := c.as("client", 0).Acquire(ctx, req)
		require.NoError(t, err)
		for _, name := range []string{"acquire", "get"} {
			c.eventually(name+" is limited", func(ctx context.Context) bool {
				return protocol.RetryAfter(calls()[name](ctx, worker)) > 0
			})
		}
		for range 3 {
			_, err := worker.Renew(ctx, lease.RenewRequest{Key: req.Key, Owner: req.Owner, Epoch: 1, TTL: req.TTL})
			if err != nil {
				t.Error(err)
			}
		}
		_, err = worker.Release(ctx, lease.ReleaseRequest{Key: req.Key, Owner: req.Owner, Epoch: 1})
		assert.NoError(t, err)
	})
}

// Only successful renewals are free. A batch has 200 renewals of leases that do not exist, followed by a valid one. The
// invalid renewals must exceed the rate at every node, but the valid one must always succeed.
func TestRateQuotaChargesFailedRenewals(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, awaitMetric := startWithQuota(t, "{identities: [worker-1], requests_per_second: 1}")
		ctx := c.within(time.Minute)
		req := orderRequest(0)
		_, err := c.as("client", 0).Acquire(ctx, req)
		require.NoError(t, err)
		var renewals []lease.RenewRequest
		for i := 200; i >= 0; i-- {
			renewals = append(renewals, lease.RenewRequest{
				Key:   orderRequest(i).Key,
				Owner: req.Owner,
				Epoch: 1,
				TTL:   req.TTL,
			})
		}
		for i := range 3 {
			worker := c.as("worker-1", i)
			c.eventually("failed renewals are limited", func(context.Context) bool {
				outcomes, err := worker.BatchRenew(ctx, renewals)
				require.NoError(t, err)
				if err := outcomes[200].Err; err != nil {
					t.Fatalf("renew a valid lease through node %d: %v, want success", i, err)
				}
				return protocol.RetryAfter(outcomes[199].Err) > 0
			})
		}
		awaitMetric(`leasenode_quota_rejections_total{identity="worker-1",quota="` + string(lease.QuotaRate))
	})
}

// Each request names an unexpired lease correctly, and yet fails or changes nothing when it is repeated.
func TestRateQuotaChargesUselessRequestsForHeldKeys(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		c, _ := startWithQuota(t, "{identities: [client, evictor], requests_per_second: 1}")
		limited := c.as("client", 0)
		evictor := c.as("evictor", 0)
		ctx := c.within(time.Minute)
		const evicted, released, owner = "orders/evicted", "orders/released", "worker-1"
		for _, key := range []string{evicted, released} {
			_, err := c.as(owner, 0).Acquire(ctx, lease.AcquireRequest{Key: key, Owner: owner, TTL: time.Hour})
			require.NoError(t, err)
		}

		c.eventually("repeated evictions are limited", func(ctx context.Context) bool {
			_, err := evictor.Evict(ctx, lease.EvictRequest{Key: evicted, Epoch: 1, Mode: lease.EvictAtEnd})
			return protocol.RetryAfter(err) > 0
		})
		c.eventually("repeated delayed releases are limited", func(ctx context.Context) bool {
			_, err := limited.Release(ctx, lease.ReleaseRequest{Key: released, Owner: owner, Epoch: 1, Keep: time.Hour})
			return protocol.RetryAfter(err) > 0
		})
		for _, key := range []string{evicted, released} {
			c.eventually("renewals of "+key+" are limited", func(ctx context.Context) bool {
				_, err := limited.Renew(ctx, lease.RenewRequest{Key: key, Owner: owner, Epoch: 1, TTL: time.Hour})
				return protocol.RetryAfter(err) > 0
			})
		}
		c.eventually("retirements of a held key are limited", func(ctx context.Context) bool {
			outcomes, err := evictor.Retire(ctx, lease.RetireRequest{Keys: []string{evicted}, Mode: lease.RetireFree})
			return err == nil && protocol.RetryAfter(outcomes[0].Err) > 0
		})
	})
}
