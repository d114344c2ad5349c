package e2e_test

import (
	"context"
	"fmt"
	"os/exec"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
)

func TestEvictionOfHalfTheKeysDisturbsNoOthers(t *testing.T) {
	c := startCluster(t)
	half := testsize.Pick(100_000, 1500)
	h := c.holder(c.Dial(), holder.Config{Owner: "big", TTL: 10 * time.Second})
	kept := c.awaitMany(h, "kept/", half)
	evicted := c.awaitMany(h, "evicted/", half)
	c.Eventually("all leases are attached", func(ctx context.Context) bool {
		page, err := c.client.Sessions(ctx, lease.SessionsRequest{})
		return err == nil && slices.ContainsFunc(page.Sessions, func(s lease.Session) bool { return s.Leases == uint64(2*half) })
	})
	var work []context.Context
	for _, l := range kept {
		require.NoError(t, l.AwaitHeld(t.Context()))
		work = append(work, l.Context())
	}

	stop := c.probeAcquires()
	began := time.Now()
	defer stop()
	evict := exec.CommandContext(t.Context(), c.Binary, "evict", "--endpoints", strings.Join(c.Endpoints(), ","), "--owner", "big", "--prefix", "evicted/")
	evict.Stderr = t.Output()
	require.NoError(t, evict.Run())
	took := time.Since(began)
	polltest.Eventually(t, waitTimeout, "the evicted leases are fenced", func() bool { return !slices.ContainsFunc(evicted, (*holder.Lease).Held) })
	c.Eventually("the last evicted lease has ended", func(ctx context.Context) bool {
		result, err := c.client.Get(ctx, lease.GetRequest{Key: evicted[half-1].Key()})
		return err == nil && result.Remaining == 0
	})
	slowest := stop()

	t.Logf("evicted %d keys in %v; the slowest acquire took %v", half, took, slowest)
	assert.Zero(t, len(slices.DeleteFunc(work, func(ctx context.Context) bool { return ctx.Err() == nil })), "other leases that were fenced")
	if !testing.Short() { // short tests share the machine
		assert.Less(t, slowest, 2*time.Second)
	}
}

// awaitMany acquires n keys with a prefix, and returns their leases in key order.
func (c *cluster) awaitMany(h *holder.Holder, prefix string, n int) []*holder.Lease {
	leases := make([]*holder.Lease, n)
	calls, ctx := errgroup.WithContext(c.T.Context())
	calls.SetLimit(256)
	for i := range leases {
		calls.Go(func() (err error) {
			ctx, cancel := context.WithTimeout(ctx, waitTimeout)
			defer cancel()
			key := fmt.Sprintf("%s%06d", prefix, i)
			leases[i], err = h.Acquire(ctx, key)
			if err != nil { // Await costs more, but outlasts admission control
				leases[i], err = h.Await(ctx, key)
			}
			return err
		})
	}
	require.NoError(c.T, calls.Wait())
	return leases
}

// probeAcquires waits until a new key is granted, and keeps acquiring others until stop is called. stop
// returns the longest time without a grant, so rejections count as a delay.
func (c *cluster) probeAcquires() (stop func() time.Duration) {
	keys := 0
	acquire := func(ctx context.Context) bool {
		keys++
		_, err := c.client.Acquire(ctx, lease.AcquireRequest{Key: fmt.Sprint("probe/", keys), Owner: "probe", TTL: time.Second})
		return err == nil
	}
	c.Eventually("a new key is granted", acquire)
	ctx, cancel := context.WithCancel(c.T.Context())
	done := make(chan struct{})
	var slowest time.Duration
	go func() {
		defer close(done)
		for last, pace := time.Now(), time.Tick(20*time.Millisecond); ctx.Err() == nil; <-pace {
			granted := acquire(ctx)
			slowest = max(slowest, time.Since(last))
			if granted {
				last = time.Now()
			}
		}
	}()
	return func() time.Duration {
		cancel()
		<-done
		return slowest
	}
}
