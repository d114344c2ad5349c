package callstream

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/internal/base/flow"
)

// flowHeader names the client (see package flow) on whose behalf a node forwards a unary call.
const flowHeader = "leasenode-flow-bin"

// sendFlow is a client interceptor. Only the contexts of forwarded calls have a flow.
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

// ReceivedFlow returns the flow that the sender of a unary call claims. Trust it only from a node.
func ReceivedFlow(ctx context.Context) string {
	if names := metadata.ValueFromIncomingContext(ctx, flowHeader); len(names) == 1 {
		return names[0]
	}
	return ""
}
