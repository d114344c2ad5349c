package api_test

import (
	"context"
	"testing"
	"testing/synctest"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// blockCalls blocks mutations and reads on n until their contexts are done. The channel receives a value for
// each.
func blockCalls(n *testNode) <-chan struct{} {
	begun := make(chan struct{}, 100)
	n.locked(func() {
		n.propose = func(ctx context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error) {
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
	synctest.Test(t, testMetricsSeparateCancellationFromTimeout)
}

func testMetricsSeparateCancellationFromTimeout(t *testing.T) {
	leader, follower := startPair(t)
	begun := blockCalls(leader)
	for name, n := range map[string]*testNode{"leader": leader, "follower": follower} {
		conns := map[string]grpc.ClientConnInterface{"unary": n.public, "on a stream": n.streamed(t, n.public)}
		for transport, conn := range conns {
			for _, call := range meteredCalls(leasepb.NewLeaseServiceClient(conn)) {
				call.cancelThenTimeOut(t, n, begun, name+" "+call.method+" "+transport)
			}
		}
	}
	for _, n := range []*testNode{leader, follower} {
		if got := requestCount(t, n, "CallStreamService/Stream", "Internal"); got != 0 {
			t.Errorf("%v streams were counted as errors, want 0", got)
		}
	}
}

// meteredCall is a call, and the labels under which a node counts it.
type meteredCall struct {
	method      string
	timeoutCode string
	do          func(context.Context) error
}

// meteredCalls returns a mutation and a read.
func meteredCalls(client leasepb.LeaseServiceClient) []meteredCall {
	renew := func(ctx context.Context) error { return errOf(client.Renew(ctx, renewal("k"))) }
	get := func(ctx context.Context) error { return errOf(client.Get(ctx, &leasepb.GetRequest{Key: "k"})) }
	return []meteredCall{
		{method: "LeaseService/Renew", timeoutCode: "OUTCOME_UNKNOWN", do: renew},
		{method: "LeaseService/Get", timeoutCode: "UNAVAILABLE", do: get},
	}
}

// cancelThenTimeOut makes the call twice, and checks the metrics of n after each. begun is from blockCalls.
func (c meteredCall) cancelThenTimeOut(t *testing.T, n *testNode, begun <-chan struct{}, name string) {
	canceled := requestCount(t, n, c.method, "Canceled")
	unserved := requestCount(t, n, c.method, c.timeoutCode)
	samples := latencySamples(t, n, c.method)

	// First, cancel the call once it has reached the leader.
	ctx, cancel := context.WithCancel(testContext(t))
	go func() {
		<-begun
		cancel()
	}()
	assert.Error(t, c.do(ctx), name)
	synctest.Wait()
	assert.Equal(t, canceled+1, requestCount(t, n, c.method, "Canceled"), "%s: canceled calls", name)
	assert.Equal(t, unserved, requestCount(t, n, c.method, c.timeoutCode), "%s: unserved calls", name)
	assert.Equal(t, samples, latencySamples(t, n, c.method), "%s: latency samples", name)

	// Then, let a call run into its deadline.
	assert.Error(t, c.do(testContext(t)), name)
	await(t, "begun", begun, 1)
	synctest.Wait()
	assert.Equal(t, unserved+1, requestCount(t, n, c.method, c.timeoutCode), "%s: unserved after a timeout", name)
}
