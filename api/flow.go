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

// This file authenticates a call, and assigns it to a "flow": the client against whose limits the call counts.
//
// A call that fails authentication is not rejected here. Its error, the "denial", is stored in the context, and its
// request is left unread. The call still passes through the interceptors, which count and log it as a failure.

// authenticate decides from the headers of a call whether its request may be read.
//
// On success, the returned context names the call's flow. On failure, the context carries the error, so that
// interceptors can get it from [denialOf].
func (n Config) authenticate(ctx context.Context) (context.Context, error) {
	if flow.Of(ctx) != "" { // the call is on a call stream, which is already authenticated
		return ctx, nil
	}
	conn := connOf(ctx)
	if conn == nil { // the caller is another node, which may say for which client it forwards the call
		return flow.With(ctx, callstream.ReceivedFlow(ctx)), nil
	}

	began := time.Now()
	name, err := n.flowOf(ctx, conn)
	if err != nil {
		// Verifying a token takes CPU time. Charge that to the client's address, which slows down a flood of
		// invalid tokens.
		limited := connlimit.Of(conn.account.raw)
		limited.ChargeRequest(time.Since(began))
		return context.WithValue(ctx, denialKey{}, err), err
	}
	return flow.With(ctx, name), nil
}

// flowOf authenticates the caller, and returns the name of its flow. On success, it lifts the limits for
// unauthenticated connections from conn.
func (n Config) flowOf(ctx context.Context, conn *clientConn) (string, error) {
	if n.Access == nil { // the node has no access policy
		if conn.uncertified { // HTTPS without a client certificate; only a policy could accept a token instead
			return "", lease.ErrUnauthenticated
		}
		conn.anonymous.admit()
		return conn.clientName, nil
	}

	identity, err := n.Access.Policy().Admit(clientOf(ctx))
	if err == nil {
		conn.account.chargeTo(identity) // counts conn toward the identity's limit on connections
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

// authenticateStream returns an interceptor that authenticates a stream. It only records a denial
// in the context. [Config.decodeStream] rejects the stream later, so that the interceptors in
// between can count and convert the error.
func (n Config) authenticateStream() grpc.StreamServerInterceptor {
	auditor := newAuthorizer(n) // nil without a policy
	return func(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
		ctx, err := n.authenticate(stream.Context())
		servedAnyway := info.FullMethod == healthpb.Health_Watch_FullMethodName // health needs no credentials
		if err != nil && auditor != nil && !servedAnyway {
			auditor.logRejection(err)
		}
		return handle(service, streamInFlow{stream, ctx})
	}
}

// streamInFlow is a stream with the context from [Config.authenticate].
type streamInFlow struct {
	grpc.ServerStream
	ctx context.Context
}

func (s streamInFlow) Context() context.Context { return s.ctx }

// clientName returns the flow of a connection: the identity in its certificate, or else its address, as in
// "@10.0.0.1/32". An IPv6 host can choose any address of its /64 network, so the whole network is one flow.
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
