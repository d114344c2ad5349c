package api

import (
	"context"
	"net"
	"net/netip"
	"time"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/lease"
)

// authenticate decides from the headers of a call whether its request may be read. It returns ctx
// with the flow of the call and, for [denialOf], the error. Only another node may name a flow.
func (n Config) authenticate(ctx context.Context) (context.Context, error) {
	if flow.Of(ctx) != "" { // a call on a call stream
		return ctx, nil
	}
	conn := connOf(ctx)
	if conn == nil { // the peer port authenticates connections
		return flow.With(ctx, callstream.ReceivedFlow(ctx)), nil
	}
	began := time.Now()
	name, err := n.flowOf(ctx, conn)
	if err != nil {
		connlimit.Of(conn.owner.raw).ChargeRequest(time.Since(began))
		return context.WithValue(ctx, denialKey{}, err), err
	}
	return flow.With(ctx, name), nil
}

func (n Config) flowOf(ctx context.Context, conn *clientConn) (string, error) {
	switch {
	case n.Access == nil && conn.uncertified:
		return "", lease.ErrUnauthenticated
	case n.Access == nil:
		conn.anonymous.admit()
		return conn.client, nil
	}
	identity, err := n.Access.Policy().Admit(clientOf(ctx))
	if err == nil {
		conn.owner.identify(identity)
		conn.anonymous.admit()
	}
	return identity, err
}

type denialKey struct{}

// denialOf returns the error of [Config.authenticate].
func denialOf(ctx context.Context) error {
	err, _ := ctx.Value(denialKey{}).(error)
	return err
}

// authenticateStream returns an interceptor that authenticates a stream. [Config.decodeStream] rejects
// it, so that the interceptors in between see the rejection.
func (n Config) authenticateStream() grpc.StreamServerInterceptor {
	a := newAuthorizer(n)
	return func(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
		ctx, err := n.authenticate(stream.Context())
		if err != nil && a != nil && info.FullMethod != healthpb.Health_Watch_FullMethodName {
			a.logRejection(err)
		}
		return handle(service, streamInFlow{stream, ctx})
	}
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
