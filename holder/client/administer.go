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
// Such a change must not be in flight twice: a duplicate of "add n4" could arrive after a later "remove n4", and undo
// it. But if an attempt is slow, [call] starts another while the first is still open. So the attempts take turns to
// send the change.
func administer[R any](ctx context.Context, c *conns, do attemptFunc[R]) (R, error) {
	turn := newSendTurn()
	exclusive := func(ctx context.Context, conn grpc.ClientConnInterface) (R, error) {
		var none R
		// An attempt at a hung node must not take the turn, or it would block all other attempts. It hangs in this
		// health check instead. The check's result does not matter.
		probe(ctx, conn)

		select {
		case earlierRejection := <-turn:
			if earlierRejection != nil {
				turn.pass(earlierRejection)
				return none, earlierRejection
			}
		case <-ctx.Done():
			return none, wire.Unsent(status.FromContextError(ctx.Err()).Err())
		}

		resp, grpcErr := do(ctx, conn)
		turn.pass(grpcErr)
		return resp, grpcErr
	}
	return call(ctx, c, &rpc[R]{effect: wire.Mutates, targets: c.reachable, do: exclusive})
}

// sendTurn lets one attempt at a time send a change. An attempt takes the turn by receiving the channel's one value.
// That is nil if the attempt may send, and otherwise the error with which the cluster has rejected an earlier attempt.
type sendTurn chan error

func newSendTurn() sendTurn {
	turn := make(sendTurn, 1)
	turn <- nil
	return turn
}

// pass ends the turn of an attempt whose result is grpcErr.
func (t sendTurn) pass(grpcErr error) {
	switch {
	case retry.Unserved(wire.FromCall(grpcErr, wire.Mutates)):
		t <- nil // no node has given a definite response, so the next attempt sends the change again
	case grpcErr != nil:
		t <- grpcErr // the next attempt returns this rejection without sending
	default:
		// The change has succeeded. Nobody gets the turn, so the other attempts block until the call cancels them.
	}
}

// probe sends a health check, and returns when it has ended in any way.
func probe(ctx context.Context, conn grpc.ClientConnInterface) {
	_, _ = healthpb.NewHealthClient(conn).List(ctx, &healthpb.HealthListRequest{})
}
