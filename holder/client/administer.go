package client

import (
	"context"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/status"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// administer sends a change of members or settings, or a step of a restore.
//
// Such a change must not be in flight twice. If "add n4" were hedged, the duplicate could arrive after a later
// "remove n4", and undo it. So each attempt first sends a health check, which is safe to hedge. The attempts
// that get past it then take turns to send the change.
func administer[R any](ctx context.Context, c *conns, do attemptFunc[R]) (R, error) {
	// An attempt must take the one value in turn before it sends the change. What it puts back tells the next
	// attempt what to do:
	//
	//	nil       The change was not served, so send it again.
	//	an error  The change was rejected, so return this error without sending.
	//	nothing   The change has succeeded. The other attempts block until the call cancels them.
	turn := make(chan error, 1)
	turn <- nil
	exclusive := func(ctx context.Context, conn grpc.ClientConnInterface) (resp R, grpcErr error) {
		probe(ctx, conn)
		select {
		case grpcErr = <-turn:
		case <-ctx.Done():
			return resp, wire.Unsent(status.FromContextError(ctx.Err()).Err())
		}
		if grpcErr == nil {
			resp, grpcErr = do(ctx, conn)
		}
		if retry.Unserved(wire.FromCall(grpcErr, wire.Mutates)) {
			turn <- nil
		} else if grpcErr != nil {
			turn <- grpcErr
		}
		return resp, grpcErr
	}
	return call(ctx, c, &rpc[R]{effect: wire.Mutates, targets: c.addresses, do: exclusive})
}

// probe sends a health check, and returns when it has ended in any way.
func probe(ctx context.Context, conn grpc.ClientConnInterface) {
	_, _ = healthpb.NewHealthClient(conn).List(ctx, &healthpb.HealthListRequest{})
}
