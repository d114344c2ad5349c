package api

import (
	"context"
	"slices"
	"strings"
	"time"

	"github.com/hashicorp/go-hclog"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file has the general interceptors, which convert errors, set a default deadline and record metrics, and
// the functions that chain interceptors. interceptor_order.go lists the chains.

// chainUnary returns one interceptor that runs all of them, the first outermost. It skips nil ones.
//
// To save an allocation per stage, all stages of a call get the same handler, which tracks the
// position in the chain. An interceptor must therefore not pass that handler to another goroutine.
func chainUnary(all ...grpc.UnaryServerInterceptor) grpc.UnaryServerInterceptor {
	all = slices.DeleteFunc(all, func(i grpc.UnaryServerInterceptor) bool { return i == nil })
	return func(ctx context.Context, req any, info *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		c := &chainedCall{rest: all, info: info, handle: handle}
		c.next = c.advance
		return c.advance(ctx, req)
	}
}

// chainedCall is a call's position in a chain of interceptors.
type chainedCall struct {
	rest   []grpc.UnaryServerInterceptor // those that have not been entered yet
	info   *grpc.UnaryServerInfo
	handle grpc.UnaryHandler
	next   grpc.UnaryHandler // the method value c.advance, stored so that it is allocated only once
}

// advance runs the next interceptor, or the method's handler after the last one.
func (c *chainedCall) advance(ctx context.Context, req any) (any, error) {
	rest := c.rest
	if len(rest) == 0 {
		return c.handle(ctx, req)
	}
	c.rest = rest[1:]
	// Restore the position on the way out. If an outer interceptor calls its handler again, the second call
	// must pass through the same stages.
	defer func() { c.rest = rest }()
	return rest[0](ctx, req, c.info, c.next)
}

// chainStream is [chainUnary] for streams.
func chainStream(all ...grpc.StreamServerInterceptor) grpc.StreamServerInterceptor {
	return func(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
		for _, intercept := range slices.Backward(all) {
			next := handle
			handle = func(service any, stream grpc.ServerStream) error { return intercept(service, stream, info, next) }
		}
		return handle(service, stream)
	}
}

// errorGuard converts errors to the statuses that clients expect. Panics are not recovered: the
// handler may have held a lock, and a node that hangs is worse than one that exits.
type errorGuard struct{ node Config }

// ourServices is the prefix of the full names of leasenode's own methods.
const ourServices = "/leasenode."

// status converts errors to statuses that name the leader.
func (g errorGuard) status(
	ctx context.Context,
	req any,
	info *grpc.UnaryServerInfo,
	handle grpc.UnaryHandler,
) (any, error) {
	response, err := handle(ctx, req)
	if err != nil && strings.HasPrefix(info.FullMethod, ourServices) {
		return nil, wire.StatusOf(err, g.node.Backend().Leader()).Err()
	}
	return response, err
}

func (g errorGuard) statusStream(
	service any,
	stream grpc.ServerStream,
	info *grpc.StreamServerInfo,
	handle grpc.StreamHandler,
) error {
	err := handle(service, stream)
	if err != nil && strings.HasPrefix(info.FullMethod, ourServices) {
		return wire.StatusOf(err, g.node.Backend().Leader()).Err()
	}
	return err
}

// defaultDeadline gives a deadline to calls without one.
func defaultDeadline(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
	if _, ok := ctx.Deadline(); !ok {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, defaultTimeout)
		defer cancel()
	}
	return handle(ctx, req)
}

// observer updates metrics and logs failures.
type observer struct {
	logger  hclog.Logger
	metrics *metrics
	// isStopping reports whether this node is shutting down.
	isStopping func() bool
}

func (o observer) unary(
	ctx context.Context,
	req any,
	info *grpc.UnaryServerInfo,
	handle grpc.UnaryHandler,
) (any, error) {
	began := time.Now()
	response, err := handle(ctx, req)
	took := time.Since(began)
	code := o.codeOf(ctx, began, err)
	o.metrics.observe(info.FullMethod, code, req, took)
	if err != nil && o.logger.IsDebug() {
		fields := append(requestFields(req), "method", info.FullMethod, "took", took, "error", loggedError(err))
		o.logger.Debug("request failed", fields...)
	}
	return response, err
}

// requestFields returns the key and owner of req as log fields. They may be invalid, so it quotes
// them and omits oversized ones.
func requestFields(req any) (fields []any) {
	if r, ok := req.(interface{ GetKey() string }); ok && len(r.GetKey()) <= lease.MaxKeyBytes {
		fields = append(fields, "key", hclog.Quote(r.GetKey()))
	}
	if r, ok := req.(interface{ GetOwner() string }); ok && len(r.GetOwner()) <= lease.MaxOwnerBytes {
		fields = append(fields, "owner", hclog.Quote(r.GetOwner()))
	}
	return fields
}

// stream counts leasenode's streams when they end. Their duration is up to the client, so it is not
// measured.
func (o observer) stream(
	service any,
	stream grpc.ServerStream,
	info *grpc.StreamServerInfo,
	handle grpc.StreamHandler,
) error {
	began := time.Now()
	err := handle(service, stream)
	if !strings.HasPrefix(info.FullMethod, ourServices) {
		return err
	}
	o.metrics.requests.WithLabelValues(methodName(info.FullMethod), o.codeOf(stream.Context(), began, err)).Inc()
	if err != nil && o.logger.IsDebug() {
		o.logger.Debug("stream ended", "method", info.FullMethod, "error", loggedError(err))
	}
	return err
}
