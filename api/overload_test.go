package api_test

import (
	"context"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
)

// startInBubble runs a real API server in virtual time. Behind it is a fake node f, whose propose function stands in
// for committing mutations. n.client() opens a connection to it.

// After a failover, all renewals of a fleet behind one address arrive at once. They must wait for their turn, instead
// of being rejected. A client may have 7 batches of 1,000 in progress, so with commits of 50 ms, it can reach 140,000
// renewals per second.
//
// The leader detects overload by how late renewals are. So it must see each batch's true arrival time, from before the
// batch was queued.
func TestRenewalBurstIsQueuedNotRejected(t *testing.T) {
	batches := 200
	if testing.Short() {
		batches = 21
	}
	synctest.Test(t, func(t *testing.T) {
		const commit = 50 * time.Millisecond
		began := time.Now()
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.propose = func(ctx context.Context, ms []protocol.Mutation) ([]protocol.Outcome, error) {
				if hidden := flow.Arrival(ctx).Sub(began); hidden >= commit {
					t.Errorf("admission control does not see %v of waiting", hidden)
				}
				time.Sleep(commit)
				return make([]protocol.Outcome, len(ms)), nil
			}
		})
		client, _ := n.client()
		request := &leasepb.BatchRenewRequest{Renewals: manyRenewals(lease.MaxBatchRenew)}
		var all sync.WaitGroup
		for range batches {
			all.Go(func() {
				if _, err := client.BatchRenew(t.Context(), request); err != nil {
					t.Error(err)
				}
			})
		}
		all.Wait()
		if perSecond := float64(batches*lease.MaxBatchRenew) / time.Since(began).Seconds(); perSecond < 120_000 {
			t.Errorf("%.0f renewals per second with commits of %v, want at least 120000", perSecond, commit)
		}
	})
}

// Of a memory budget of 128 KiB for calls, acquires may use 96 KiB. A call counts as 16 KiB plus twice its size:
//
//   - An acquire of 50 KiB counts as 116 KiB, and does not fit.
//   - An acquire of 20 KiB counts as 56 KiB. That fits, but one that begins to wait for a key has a stricter limit.
func TestCallBudgetRejectsAcquireWithRetryDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		client, _ := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) { f.callBudget = 128 << 10 }).client()
		waiting := paddedAcquire(20 << 10)
		waiting.WaitMs = 100
		for _, request := range []*leasepb.AcquireRequest{paddedAcquire(50 << 10), waiting} {
			if _, err := client.Acquire(t.Context(), request); protocol.RetryAfter(wire.FromCall(err, wire.Mutates)) == 0 {
				t.Errorf("Acquire = %v, want a rejection with a retry delay", err)
			}
		}
	})
}

// A call stream runs at most 1,000 calls at once, and the first 1,000 here hang until they time out. Ten more have the
// same timeout and wait behind them, so they must fail without being proposed.
func TestCallStreamDropsCallsThatExpireInQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := startInBubble(t, eventlog.Limits{}, watch.Options{}, func(f *fakeNode) {
			f.propose = func(ctx context.Context, _ []protocol.Mutation) ([]protocol.Outcome, error) {
				<-ctx.Done()
				return nil, lease.ErrUnavailable
			}
		})
		_, n.public = n.client()
		stream := openCallStream(t, n.testNode)
		call := &streampb.Call{Method: streampb.Method_METHOD_RENEW, Request: encodedRenewal(t), TimeoutMs: 1000}
		for _, count := range []int{1000, 10} {
			require.NoError(t, stream.Send(&streampb.CallBatch{Calls: slices.Repeat([]*streampb.Call{call}, count)}))
			synctest.Wait()
		}
		require.Equal(t, map[string]int{"call_stream": 1}, n.throttled(t)) // one stream has waiting calls
		for replies := 0; replies < 1010; {
			batch, err := stream.Recv()
			require.NoError(t, err)
			replies += len(batch.GetReplies())
		}
		require.Empty(t, n.throttled(t))
		if len(n.proposed) != 1000 {
			t.Errorf("%d calls were proposed, want those that had a slot in time", len(n.proposed))
		}
	})
}

// The leader drops a queued mutation whose context has ended. So when a client gives up, that context must end,
// whether the call is on a call stream (Acquire), unary (BatchRenew) or HTTP, and whether it is forwarded or
// not.
func TestCancellationReachesLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		leader, follower := startPair(t)
		proposed := make(chan context.Context, 1)
		leader.mu.Lock()
		leader.propose = func(ctx context.Context, _ []protocol.Mutation) ([]protocol.Outcome, error) {
			proposed <- ctx
			<-ctx.Done()
			return nil, lease.ErrUnavailable
		}
		leader.mu.Unlock()
		check := func(how string, giveUp func()) {
			ctx := <-proposed
			giveUp()
			select {
			case <-ctx.Done():
			case <-time.After(10 * time.Second):
				t.Errorf("%s: the proposal was not canceled", how)
			}
		}
		for _, n := range []*testNode{leader, follower} {
			for _, method := range []string{"Acquire", "BatchRenew"} {
				ctx, cancel := context.WithCancel(t.Context())
				go func() { _, _ = callsByMethod()[method](ctx, n.leases) }()
				check(method+" at "+n.id, cancel)
			}
			conn := n.requestUnread(t, serveHTTP(t, n), "POST /v1/acquire", `{"key":"k","owner":"o","ttl_ms":1000}`)
			check("HTTP at "+n.id, func() { _ = conn.Close() })
		}
	})
}
