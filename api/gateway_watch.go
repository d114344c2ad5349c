package api

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/api/leasepb"
)

// This file serves a watch of the HTTP API. To apply the same checks as over gRPC, it runs the gRPC handler and its
// interceptors on an imitated stream, [gatewayStream]:
//
//	request     the stream's RecvMsg copies it into an [envelope], which reserves memory for it
//	responses   the handler encodes them for gRPC, so SendMsg decodes them again for the HTTP server

// Watch calls send for each message until ctx is done, the node ends the watch, or send fails. ctx
// must come from [Gateway.Begin]. A message counts as unread until send returns, so send must write
// it to the client with a timeout.
func (g *Gateway) Watch(
	ctx context.Context,
	request *leasepb.WatchRequest,
	send func(*leasepb.WatchResponse) error,
) error {
	call := callOf(ctx)
	stream := &gatewayStream{ctx: call.context(ctx), request: request, send: send}
	info := &grpc.StreamServerInfo{FullMethod: leasepb.LeaseService_Watch_FullMethodName, IsServerStream: true}

	// handle runs after the interceptors, which may have wrapped the stream.
	handle := func(_ any, stream grpc.ServerStream) error {
		typed := &grpc.GenericServerStream[leasepb.WatchRequest, leasepb.WatchResponse]{ServerStream: stream}
		r := &leasepb.WatchRequest{}
		if err := stream.RecvMsg(r); err != nil {
			return err
		}
		return g.leases.Watch(r, typed)
	}
	return g.intercept.stream(g.leases, stream, info, handle)
}

// gatewayStream imitates a gRPC stream for the handler of a watch. It yields the one request, and passes each
// response to send.
type gatewayStream struct {
	ctx     context.Context
	request *leasepb.WatchRequest
	send    func(*leasepb.WatchResponse) error
}

var _ grpc.ServerStream = (*gatewayStream)(nil)

func (s *gatewayStream) Context() context.Context     { return s.ctx }
func (s *gatewayStream) SetHeader(metadata.MD) error  { return nil }
func (s *gatewayStream) SendHeader(metadata.MD) error { return nil }
func (s *gatewayStream) SetTrailer(metadata.MD)       {}

// RecvMsg implements [grpc.ServerStream].
func (s *gatewayStream) RecvMsg(into any) error {
	into.(*envelope).fill(s.request)
	return nil
}

// SendMsg implements [grpc.ServerStream]. It returns when the message is written.
func (s *gatewayStream) SendMsg(message any) error {
	data, ok := message.(*sendbudget.Message)
	if !ok {
		return fmt.Errorf("unexpected watch message type %T", message)
	}
	buffers := data.Buffers()
	defer buffers.Free()
	response := &leasepb.WatchResponse{}
	if err := decodeBuffers(buffers, response); err != nil {
		return err
	}
	return s.send(response)
}
