package admission

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/test/bubble"
)

// allSlots is a weight that fills any limiter.
const allSlots = 1 << 20

func TestPagesOfAClientThatFloodsHavePauses(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := NewFlowLimiters()
		ctx, cancel := context.WithCancel(t.Context())
		defer cancel()
		for range clientListings + throttledWaiting {
			go func() { _, _ = c.listings.acquire(ctx, "flooding", 1) }()
		}
		synctest.Wait()
		for client, want := range map[string]time.Duration{"flooding": 9 * time.Millisecond, "other": 0} {
			done, err := c.AcquirePage(ctx, client)
			if err != nil {
				t.Fatal(err)
			}
			time.Sleep(time.Millisecond)
			done()
			began := time.Now()
			if _, err := c.pages.acquire(ctx, client, allSlots); err != nil || time.Since(began) != want {
				t.Errorf("%s: a page of 1 ms is followed by a pause of %v, want %v: %v", client, time.Since(began), want, err)
			}
		}
	})
}

func TestRenewalBatchesHaveTheirOwnLimit(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		c := NewFlowLimiters()
		// admitted starts n calls that block until the test ends, and counts those that reach the handler.
		admitted := func(n int, client, method string, request any) int {
			running := make(chan struct{}, n)
			handle := func(ctx context.Context, _ any) (any, error) {
				running <- struct{}{}
				<-ctx.Done()
				return nil, ctx.Err()
			}
			ctx, info := flow.With(t.Context(), client), &grpc.UnaryServerInfo{FullMethod: method}
			for range n {
				go func() { _, _ = c.Unary(ctx, request, info, handle) }()
			}
			synctest.Wait()
			return len(running)
		}
		batch := &leasepb.BatchRenewRequest{Renewals: make([]*leasepb.RenewRequest, 1000)}
		for _, client := range []string{"a", "b"} {
			if got := admitted(10, client, leasepb.LeaseService_BatchRenew_FullMethodName, batch); got != 7 {
				t.Errorf("%s has %d full batches in flight, want 7", client, got)
			}
			if admitted(1, client, leasepb.LeaseService_Renew_FullMethodName, &leasepb.RenewRequest{}) != 1 {
				t.Errorf("a single renewal of %s is queued behind batches", client)
			}
		}
	})
}
