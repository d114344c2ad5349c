package api

import (
	"cmp"
	"strings"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// decodeStream is an interceptor that rejects unauthenticated streams, and limits the memory of the others:
//
//   - A health watch may send only a small request.
//   - If the client sends many requests (IsClientStream), its connection may have only a few such streams.
//   - Any other stream has one request, whose size is reserved in the [CallBudget].
func (n Config) decodeStream(
	service any,
	stream grpc.ServerStream,
	info *grpc.StreamServerInfo,
	handle grpc.StreamHandler,
) error {
	ctx := stream.Context()
	decoding := decodingStream{ServerStream: stream, info: info}
	if info.FullMethod == healthpb.Health_Watch_FullMethodName { // needs no credentials
		decoding.template.maxBytes = maxHealthBytes
		return handle(service, decoding)
	}
	if denial := denialOf(ctx); denial != nil { // an earlier interceptor has failed to authenticate the client
		return statusFor(info.FullMethod, denial)
	}

	if info.IsClientStream {
		return limitClientStreams(service, decoding, handle)
	}
	const isRenewal = false
	decoding.template.memory = n.Calls.NewReservation(ctx, isRenewal)
	return handle(service, decoding)
}

// limitClientStreams handles a stream with many requests, unless its connection has too many of those.
func limitClientStreams(service any, stream decodingStream, handle grpc.StreamHandler) error {
	conn := connOf(stream.Context())
	if conn == nil { // the caller is another node
		return handle(service, stream)
	}
	open := conn.account.clientStreams.Add(1)
	defer conn.account.clientStreams.Add(-1)
	if open > maxClientStreams {
		tooMany := &lease.ExhaustedError{Resource: callstream.StreamsResource, Limit: maxClientStreams}
		return statusFor(stream.info.FullMethod, tooMany)
	}
	return handle(service, stream)
}

// statusFor converts err to a gRPC status if method belongs to health or reflection. The errors of leasenode's
// own methods stay as they are, because the [errorGuard] converts them later.
func statusFor(method string, err error) error {
	if err == nil || strings.HasPrefix(method, ourServices) {
		return err
	}
	return wire.StatusOf(err, Leader{}).Err()
}

// decodingStream is a stream that reads each of its requests into an [envelope], which checks the size of a
// request and holds either the decoded message or the reason to reject it.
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
	case !e.streamed: // the only request of the stream
		err = newCodec().receive(s.Context(), &e, s.ServerStream.RecvMsg)
	case isHTTP: // the stream came through the HTTP server, so gRPC does not have its body
		err = newCodec().readRequest(body, &e)
	default:
		err = s.ServerStream.RecvMsg(&e)
	}
	return cmp.Or(err, statusFor(s.info.FullMethod, e.err))
}
