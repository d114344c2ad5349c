package api_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/test/bubble"
	"github.com/leasenode/leasenode/lease"
)

// blockCalls blocks mutations and reads on n until their contexts are done. The channel receives a value for
// each.
func blockCalls(n *testNode) <-chan struct{} {
	begun := make(chan struct{}, 100)
	n.locked(func() {
		n.propose = func(ctx context.Context, ms []lease.Mutation) ([]lease.Outcome, error) {
			begun <- struct{}{}
			<-ctx.Done()
			return nil, lease.ErrOutcomeUnknown
		}
		n.confirm = func(ctx context.Context) error {
			begun <- struct{}{}
			<-ctx.Done()
			return lease.ErrUnavailable
		}
	})
	return begun
}

// latencySamples returns the sample count of leasenode_request_seconds for method.
func latencySamples(t *testing.T, n *testNode, method string) uint64 {
	t.Helper()
	families, err := n.registry.Gather()
	require.NoError(t, err)
	for _, family := range families {
		for _, m := range family.GetMetric() {
			if family.GetName() == "leasenode_request_seconds" && m.GetLabel()[0].GetValue() == method {
				return m.GetHistogram().GetSampleCount()
			}
		}
	}
	return 0
}

// A canceled call counts as canceled and has no latency sample. One that times out counts as unserved.
func TestMetricsSeparateCancellationFromTimeout(t *testing.T) {
	bubble.Test(t, testMetricsSeparateCancellationFromTimeout)
}

func testMetricsSeparateCancellationFromTimeout(t *testing.T) {
	leader, follower := startPairInBubble(t)
	begun := blockCalls(leader)
	for name, n := range map[string]*testNode{"leader": leader, "follower": follower} {
		for transport, conn := range map[string]grpc.ClientConnInterface{"unary": n.public, "on a stream": n.streamed(t, n.public)} {
			client := leasepb.NewLeaseServiceClient(conn)
			for method, call := range map[string]struct {
				unserved string // the code that is counted if the call times out
				do       func(ctx context.Context) error
			}{
				"LeaseService/Renew": {"OUTCOME_UNKNOWN", func(ctx context.Context) error { _, err := client.Renew(ctx, renewal("k")); return err }},
				"LeaseService/Get": {"UNAVAILABLE", func(ctx context.Context) error {
					_, err := client.Get(ctx, &leasepb.GetRequest{Key: "k"})
					return err
				}},
			} {
				canceled := requestCount(t, n, method, "Canceled")
				unserved := requestCount(t, n, method, call.unserved)
				samples := latencySamples(t, n, method)
				// First, cancel the call once it has reached the leader.
				ctx, cancel := context.WithCancel(testContext(t))
				go func() {
					<-begun
					cancel()
				}()
				if err := call.do(ctx); err == nil {
					t.Errorf("%s %s %s: no error", name, method, transport)
				}
				synctest.Wait()
				if got := requestCount(t, n, method, "Canceled"); got != canceled+1 {
					t.Errorf("%s %s %s, canceled: canceled count rose by %v, want 1", name, method, transport, got-canceled)
				}
				if got := requestCount(t, n, method, call.unserved); got != unserved || latencySamples(t, n, method) != samples {
					t.Errorf("%s %s %s, canceled: unserved count rose by %v, latency samples by %d, want 0 and 0", name, method, transport, got-unserved, latencySamples(t, n, method)-samples)
				}
				// Then, let a call run into its deadline.
				if err := call.do(testContext(t)); err == nil {
					t.Errorf("%s %s %s, timed out: no error", name, method, transport)
				}
				await(t, "begun", begun, 1)
				synctest.Wait()
				if got := requestCount(t, n, method, call.unserved); got != unserved+1 {
					t.Errorf("%s %s %s, timed out: unserved count rose by %v, want 1", name, method, transport, got-unserved)
				}
			}
		}
	}
	for _, n := range []*testNode{leader, follower} {
		if got := requestCount(t, n, "CallStreamService/Stream", "Internal"); got != 0 {
			t.Errorf("%v streams were counted as errors, want 0", got)
		}
	}
}
