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

// One session has all the leases, and "leasenode evict" ends half of them. The other half must never be fenced,
// and the cluster must keep granting new keys meanwhile.
func TestEvictionOfHalfTheKeysDisturbsNoOthers(t *testing.T) {
	c := startCluster(t)
	half := testsize.Pick(100_000, 1500)
	h := c.holder(c.Dial(), holder.Config{Owner: "big", TTL: 10 * time.Second})
	kept := c.awaitMany(h, "kept/", half)
	evicted := c.awaitMany(h, "evicted/", half)
	c.Eventually("all leases are attached", func(ctx context.Context) bool {
		page, err := c.client.Sessions(ctx, lease.SessionsRequest{})
		hasAll := func(s lease.Session) bool { return s.Leases == uint64(2*half) }
		return err == nil && slices.ContainsFunc(page.Sessions, hasAll)
	})
	var work []context.Context // each is canceled if its lease is fenced, however briefly
	for _, l := range kept {
		require.NoError(t, l.AwaitHeld(t.Context()))
		work = append(work, l.Context())
	}

	stopProbing := c.probeAcquires()
	began := time.Now()
	defer stopProbing()
	evict := exec.CommandContext(t.Context(), c.Binary, "evict", "--endpoints", strings.Join(c.Endpoints(), ","),
		"--owner", "big", "--prefix", "evicted/")
	evict.Stderr = t.Output()
	require.NoError(t, evict.Run())
	took := time.Since(began)
	polltest.Eventually(t, waitTimeout, "the evicted leases are fenced", func() bool {
		return !slices.ContainsFunc(evicted, (*holder.Lease).Held)
	})
	c.Eventually("the last evicted lease has ended", func(ctx context.Context) bool {
		result, err := c.client.Get(ctx, lease.GetRequest{Key: evicted[half-1].Key()})
		return err == nil && result.Remaining == 0
	})
	slowest := stopProbing()

	t.Logf("evicted %d keys in %v; the slowest acquire took %v", half, took, slowest)
	fenced := 0
	for _, ctx := range work {
		if ctx.Err() != nil {
			fenced++
		}
	}
	assert.Zero(t, fenced, "other leases that were fenced")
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
			if err != nil { // an overloaded node may reject it; Await costs more, but keeps trying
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
		lastGrant := time.Now()
		pace := time.Tick(20 * time.Millisecond)
		for ctx.Err() == nil {
			granted := acquire(ctx)
			slowest = max(slowest, time.Since(lastGrant))
			if granted {
				lastGrant = time.Now()
			}
			<-pace
		}
	}()
	return func() time.Duration {
		cancel()
		<-done
		return slowest
	}
}
