package testcluster_test

import (
	"context"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.uber.org/goleak"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/testcluster"
)

func TestLeaseSurvivesRestarts(t *testing.T) {
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), polltest.Limit())
	defer cancel()
	cluster := testcluster.New(t, 3)
	c := cluster.Client()
	_, err := c.Acquire(ctx, lease.AcquireRequest{Key: "k", Owner: "a", TTL: time.Hour})
	require.NoError(t, err)
	first := cluster.Leader()
	cluster.Crash(first)
	second := cluster.Leader()
	if second == first {
		t.Fatalf("node %d has crashed, but is the leader", first)
	}
	cluster.Restart(first)
	cluster.Stop(second) // the quorum now needs the restarted node
	if got, err := c.Get(ctx, lease.GetRequest{Key: "k"}); err != nil || got.Record.Owner != "a" {
		t.Errorf("after the restart: %+v, %v", got, err)
	}
}

func TestPartitionAffectsOneClient(t *testing.T) {
	testsize.Full(t, "waits for a lease to expire")
	t.Parallel()
	ctx, cancel := context.WithTimeout(t.Context(), polltest.Limit())
	defer cancel()
	cluster := testcluster.New(t, 1)
	await := func(c *client.Client, owner string, ttl time.Duration) *holder.Lease {
		h, err := holder.New(c, holder.Config{Owner: owner, TTL: ttl})
		require.NoError(t, err)
		t.Cleanup(h.Close)
		l, err := h.Await(ctx, "k")
		require.NoError(t, err)
		return l
	}
	a := cluster.Client()
	b := cluster.Client()
	first := await(a, "a", 2*time.Second)
	cluster.Partition(a)
	second := await(b, "b", time.Hour)
	if first.Held() {
		t.Error("the partitioned client still holds the key")
	}
	cluster.Heal(a)
	if got, err := a.Get(ctx, lease.GetRequest{Key: "k"}); err != nil || got.Record.Epoch != second.Epoch() {
		t.Errorf("after the partition: %+v, %v", got, err)
	}
}

func TestClustersAreIndependent(t *testing.T) {
	t.Parallel()
	for _, owner := range []string{"a", "b"} {
		c, err := client.Dial(testcluster.New(t, 1).Endpoints())
		require.NoError(t, err)
		t.Cleanup(func() { _ = c.Close() })
		if _, err := c.Acquire(t.Context(), lease.AcquireRequest{Key: "k", Owner: owner, TTL: time.Hour}); err != nil {
			t.Error(err)
		}
	}
}

// TestMain checks that clusters stop with their tests.
func TestMain(m *testing.M) { goleak.VerifyTestMain(m) }

func BenchmarkNew(b *testing.B) {
	for _, nodes := range []int{1, 3} {
		b.Run(strconv.Itoa(nodes), func(b *testing.B) {
			for b.Loop() {
				testcluster.New(b, nodes)
			}
		})
	}
}
