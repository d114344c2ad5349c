package callstream

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/internal/base/flow"
)

// A node shares its capacity fairly among its clients, and calls each client a "flow". When a follower forwards a
// client's call to the leader, the leader must count it for that client, not for the follower. So the call carries the
// flow's name.

// flowHeader is the header with the flow's name in a forwarded unary call.
const flowHeader = "leasenode-flow-bin"

// sendFlow is a client interceptor that adds flowHeader if ctx has a flow, which is the case only for forwarded calls.
func sendFlow(
	ctx context.Context,
	method string,
	req, reply any,
	conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption,
) error {
	if name := flow.Of(ctx); name != "" {
		ctx = metadata.AppendToOutgoingContext(ctx, flowHeader, name)
	}
	return invoke(ctx, method, req, reply, conn, opts...)
}

// ReceivedFlow returns the flow in the header of an incoming unary call, or "". Any client can set that header, so
// trust it only if the sender is a node.
func ReceivedFlow(ctx context.Context) string {
	if names := metadata.ValueFromIncomingContext(ctx, flowHeader); len(names) == 1 {
		return names[0]
	}
	return ""
}

// RelayPark returns a context for an incoming unary call, for which [flow.Park] also parks the call on the node that
// has forwarded it. Until then, the call counts against its flow's limit there, so a flood queues on the followers
// and not on the leader. The signal is an early, empty response header.
func RelayPark(ctx context.Context) context.Context {
	return flow.OnPark(ctx, func() {
		flow.Park(ctx)
		_ = grpc.SendHeader(ctx, nil) // does not block; fails if the header is already sent or the caller is gone
	})
}
