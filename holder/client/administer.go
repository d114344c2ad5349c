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
// [call] "hedges" a slow attempt: it starts another while the first is still open. But such a change must not be in
// flight twice. A duplicate of "add n4" could arrive after a later "remove n4", and undo it. So the attempts take turns
// to send the change.
func administer[R any](ctx context.Context, c *conns, do attemptFunc[R]) (R, error) {
	// The channel turn is a lock that carries a message. An attempt locks it by taking its one value. What the attempt
	// puts back tells the next one what to do:
	//
	//	nil       The change was not served, so send it again.
	//	an error  The change was rejected, so return this error without sending.
	//	nothing   The change has succeeded. The other attempts block until the call cancels them.
	turn := make(chan error, 1)
	turn <- nil
	exclusive := func(ctx context.Context, conn grpc.ClientConnInterface) (resp R, grpcErr error) {
		// An attempt at a hung node must not take the turn, or it would block all others. It hangs in this health check
		// instead. The check's result does not matter.
		probe(ctx, conn)
		select {
		case grpcErr = <-turn: // nil, or an earlier attempt's rejection
		case <-ctx.Done():
			return resp, wire.Unsent(status.FromContextError(ctx.Err()).Err())
		}
		if grpcErr == nil {
			resp, grpcErr = do(ctx, conn)
		}
		// grpcErr is now this attempt's result, whether its own or inherited. After a success, neither branch runs, and
		// turn stays empty.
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
