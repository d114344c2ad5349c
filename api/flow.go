package api

import (
	"context"
	"net"
	"net/netip"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
)

// withFlow returns ctx with the flow of its call. Only another node may name a flow.
func (n Node) withFlow(ctx context.Context) context.Context {
	if flow.Of(ctx) != "" { // a call on a call stream
		return ctx
	}
	conn := connOf(ctx)
	if conn == nil {
		return flow.With(ctx, callstream.ReceivedFlow(ctx))
	}
	if n.Access != nil {
		if identity := n.Access.Policy().Identity(clientOf(ctx)); identity != "" {
			conn.owner.identify(identity)
			return flow.With(ctx, identity)
		}
	}
	return flow.With(ctx, conn.client)
}

// flowStream is an interceptor that sets the flow of a stream.
func (n Node) flowStream(service any, stream grpc.ServerStream, _ *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	return handle(service, streamInFlow{stream, n.withFlow(stream.Context())})
}

type streamInFlow struct {
	grpc.ServerStream
	ctx context.Context
}

func (s streamInFlow) Context() context.Context { return s.ctx }

// clientName returns the flow of a connection: the identity in its certificate, or else its
// address. An IPv6 client has a whole network of addresses.
func clientName(identity string, addr net.Addr) string {
	if identity != "" {
		return identity
	}
	host := addr.String()
	if from, err := netip.ParseAddrPort(host); err == nil {
		bits := 32
		if from.Addr().Unmap().Is6() {
			bits = 64
		}
		network, _ := from.Addr().Unmap().Prefix(bits) // cannot fail: the address has these bits
		host = network.String()
	}
	return flow.AddressPrefix + host
}
