package admission

import (
	"context"
	"runtime"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
)

// Each client, or "flow", has a number of slots for each kind of call. Here two clients exceed one limit after another,
// while their earlier calls stay in progress. So the counts also show that kinds and clients do not share slots.
func TestFlowLimitersLimitEachKind(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := NewFlowLimiters(NewThrottledCalls())
		// admitted starts n calls that block until the test ends, and counts those that reach the handler.
		admitted := func(n int, client, method string, request any) int {
			running := make(chan struct{}, n)
			handle := func(ctx context.Context, _ any) (any, error) {
				running <- struct{}{}
				<-ctx.Done()
				return nil, ctx.Err()
			}
			ctx := flow.With(t.Context(), client)
			info := &grpc.UnaryServerInfo{FullMethod: method}
			for range n {
				go func() { _, _ = c.Unary(ctx, request, info, handle) }()
			}
			synctest.Wait()
			return len(running)
		}
		batch := &leasepb.BatchRenewRequest{Renewals: make([]*leasepb.RenewRequest, 1000)}
		for _, client := range []string{"a", "b"} {
			// A full batch takes 126 of the 1,000 slots for renewals, so 7 fit.
			require.Equal(t, 7, admitted(10, client, leasepb.LeaseService_BatchRenew_FullMethodName, batch))
			require.Equal(t, 1000, admitted(1001, client, leasepb.LeaseService_RenewSession_FullMethodName, &leasepb.RenewSessionRequest{}))
			require.Equal(t, 32, admitted(33, client, leasepb.LeaseService_List_FullMethodName, &leasepb.ListRequest{}))
			require.Equal(t, max(1, runtime.GOMAXPROCS(0)/2), pageSlots(t, c, client))
		}
	})
}

// pageSlots takes all of a client's slots for building pages of listings, and returns their number.
func pageSlots(t *testing.T, c *FlowLimiters, client string) int {
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	for n := 0; ; n++ {
		if _, err := c.AcquirePage(ctx, client); err != nil {
			return n
		}
	}
}
