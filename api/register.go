package api

import (
	"cmp"
	"context"
	"slices"
	"strings"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// gRPC's generated handler of a method decodes the request, and only then runs the interceptors. But
// a node must authenticate a call and reserve its memory before it reads the request. This file
// therefore wraps the generated handlers. The wrappers decode into an [envelope], which holds either
// the request or the reason to reject it.
//
// A [grpc.MethodHandler] gets its request from a callback, decode(), which each wrapper replaces with its own. For a
// unary call, the steps are:
//
//  1. The wrapper from [Config.register] supplies a decode() that reads from the network into an envelope.
//  2. The wrapper from [Config.decodeEnvelope] authenticates the call, and creates the envelope.
//  3. The generated handler allocates the request and calls decode(), which reserves memory and fills it.
//  4. The generated handler runs the interceptors and the method.
//
// The HTTP gateway and call streams, which carry many calls on one gRPC stream, have already read the request. They
// replace step 1 with a decode() of their own.

// register registers service with server. Its unary methods read their requests into envelopes with
// [codec.receive], which checks the size of a request before it is buffered.
func (n Config) register(server *grpc.Server, desc *grpc.ServiceDesc, service any) {
	c := newCodec()
	withReceive := func(handle grpc.MethodHandler, _ string) grpc.MethodHandler {
		return func(
			service any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor,
		) (any, error) {
			receive := func(e any) error { return c.receive(ctx, e.(*envelope), decode) }
			return handle(service, ctx, receive, intercept)
		}
	}
	server.RegisterService(wrapMethods(n.enveloped(desc), withReceive), service)
}

// enveloped returns a copy of desc whose handlers begin at step 2: they call decode() with an *envelope.
func (n Config) enveloped(desc *grpc.ServiceDesc) *grpc.ServiceDesc {
	return wrapMethods(desc, n.decodeEnvelope)
}

// wrapMethods returns a copy of desc with its unary methods wrapped.
func wrapMethods(
	desc *grpc.ServiceDesc,
	wrap func(handle grpc.MethodHandler, method string) grpc.MethodHandler,
) *grpc.ServiceDesc {
	ours := *desc
	ours.Methods = slices.Clone(desc.Methods)
	for i := range ours.Methods {
		m := &ours.Methods[i]
		m.Handler = wrap(m.Handler, "/"+desc.ServiceName+"/"+m.MethodName)
	}
	return &ours
}

// decodeEnvelope returns a handler that authenticates a call, reserves its memory, and takes its
// request out of an envelope, in that order.
func (n Config) decodeEnvelope(handle grpc.MethodHandler, method string) grpc.MethodHandler {
	return func(
		service any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor,
	) (any, error) {
		ctx, err := n.authenticate(ctx)
		if err != nil {
			return nil, rejectUndecoded(ctx, intercept, method, err)
		}
		e := envelope{memory: n.Calls.NewReservation(ctx, admission.IsRenewal(method))}
		defer e.memory.Release()

		decodeRequest := func(request any) error {
			e.request = request
			if err := decode(&e); err != nil {
				return err
			}
			return e.err
		}

		response, err := handle(service, ctx, decodeRequest, intercept)
		// If decoding has failed, the generated handler has returned without running the interceptors.
		if e.err != nil {
			return nil, rejectUndecoded(ctx, intercept, method, e.err)
		}
		return response, err
	}
}

// rejectUndecoded rejects a call whose request was never decoded. It still runs the interceptors, with a nil request
// and a handler that only returns reason, so that they count the call and convert its error.
func rejectUndecoded(ctx context.Context, intercept grpc.UnaryServerInterceptor, method string, reason error) error {
	reject := func(context.Context, any) (any, error) { return nil, reason }
	_, err := intercept(ctx, nil, &grpc.UnaryServerInfo{FullMethod: method}, reject)
	return err
}

// decodeStream is an interceptor that rejects unauthenticated streams, and bounds the memory of the others: a health
// watch by its size, a single request by a reservation, and streams with many requests by their number per connection.
func (n Config) decodeStream(
	service any,
	stream grpc.ServerStream,
	info *grpc.StreamServerInfo,
	handle grpc.StreamHandler,
) error {
	ctx := stream.Context()
	conn := connOf(stream.Context())
	decoding := decodingStream{ServerStream: stream, info: info}
	switch {
	case info.FullMethod == healthpb.Health_Watch_FullMethodName: // needs no credentials
		decoding.template.maxBytes = maxHealthBytes
	case denialOf(ctx) != nil: // an earlier interceptor has failed to authenticate the client
		return statusFor(info.FullMethod, denialOf(ctx))
	case !info.IsClientStream: // one request, as in a watch
		const isRenewal = false
		decoding.template.memory = n.Calls.NewReservation(ctx, isRenewal)
	case conn != nil: // many requests, from a client instead of another node
		open := conn.owner.clientStreams.Add(1)
		defer conn.owner.clientStreams.Add(-1)
		if open > maxClientStreams {
			return statusFor(info.FullMethod, &lease.ExhaustedError{
				Resource: callstream.StreamsResource,
				Limit:    maxClientStreams,
			})
		}
	}
	return handle(service, decoding)
}

// statusFor converts err to a gRPC status if method belongs to health or reflection. The errors of leasenode's
// own methods stay as they are, because the [errorGuard] converts them later.
func statusFor(method string, err error) error {
	if err == nil || strings.HasPrefix(method, ourServices) {
		return err
	}
	return wire.StatusOf(err, Leader{}).Err()
}

// decodingStream is a stream that reads each of its requests into an [envelope].
type decodingStream struct {
	grpc.ServerStream
	info *grpc.StreamServerInfo
	// template is the empty envelope that each message starts from, with the size limit or memory reservation.
	template envelope
}

// RecvMsg implements grpc.ServerStream. The memory of a request is reserved only while it is decoded. A handler
// that keeps the request, as a watch does, makes its own reservation.
func (s decodingStream) RecvMsg(request any) (err error) {
	e := s.template
	e.request = request
	e.streamed = s.info.IsClientStream
	defer e.memory.Release()

	body, isHTTP := readerOf(s.Context()).(bodyReader)
	switch {
	case !e.streamed:
		err = newCodec().receive(s.Context(), &e, s.ServerStream.RecvMsg)
	case isHTTP: // the stream came through the HTTP server, so gRPC does not have its body
		err = newCodec().readRequest(body, &e)
	default:
		err = s.ServerStream.RecvMsg(&e)
	}
	return cmp.Or(err, statusFor(s.info.FullMethod, e.err))
}
