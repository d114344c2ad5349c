package api

import (
	"context"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// callStreamServer implements CallStreamService, which carries many small calls on one gRPC stream
// (see package callstream). It passes each call through the same interceptors as a unary call, and
// then to the method of the [leaseServer].
type callStreamServer struct {
	*callstream.Server
	service   *leaseServer
	methods   map[leasepb.Method]grpc.MethodHandler
	intercept grpc.UnaryServerInterceptor
	codec     codec
	throttled prometheus.Gauge // counts the streams that wait for a slot
}

// newCallStreamServer returns a server for streams with at most maxCalls calls in progress.
func newCallStreamServer(
	service *leaseServer,
	intercept grpc.UnaryServerInterceptor,
	maxCalls int,
	throttled *prometheus.GaugeVec,
) *callStreamServer {
	s := &callStreamServer{
		service:   service,
		methods:   map[leasepb.Method]grpc.MethodHandler{},
		intercept: intercept,
		codec:     newCodec(),
	}

	s.throttled = throttled.WithLabelValues("call_stream")
	s.Server = callstream.NewServer(callstream.Config{
		Handle:    s.handle,
		MaxCalls:  maxCalls,
		UnreadOf:  unreadOf,
		Queue:     s.queue,
		ClusterID: clusterGuard{service.node}.id,
	})

	// Find the generated handler of each method that a stream may carry.
	names := map[string]leasepb.Method{
		leasepb.LeaseService_Acquire_FullMethodName:      leasepb.Method_METHOD_ACQUIRE,
		leasepb.LeaseService_Renew_FullMethodName:        leasepb.Method_METHOD_RENEW,
		leasepb.LeaseService_Release_FullMethodName:      leasepb.Method_METHOD_RELEASE,
		leasepb.LeaseService_Forget_FullMethodName:       leasepb.Method_METHOD_FORGET,
		leasepb.LeaseService_Get_FullMethodName:          leasepb.Method_METHOD_GET,
		leasepb.LeaseService_OpenSession_FullMethodName:  leasepb.Method_METHOD_OPEN_SESSION,
		leasepb.LeaseService_RenewSession_FullMethodName: leasepb.Method_METHOD_RENEW_SESSION,
	}

	desc := service.node.enveloped(&leasepb.LeaseService_ServiceDesc)
	for _, m := range desc.Methods {
		if method, ok := names["/"+desc.ServiceName+"/"+m.MethodName]; ok {
			s.methods[method] = m.Handler
		}
	}
	return s
}

// unreadReplies counts call stream replies against the response budget.
type unreadReplies struct{ *sendbudget.ResponseConn }

// unreadOf returns nil on the peer port, because peers are trusted to read.
func unreadOf(ctx context.Context) callstream.Unread {
	conn := connOf(ctx)
	if conn == nil {
		return nil
	}
	return unreadReplies{conn.responses}
}

// Message implements [callstream.Unread].
func (u unreadReplies) Message(replies *leasepb.ReplyBatch) any {
	m, err := u.ResponseConn.Message(replies)
	if err != nil {
		return replies // gRPC fails to encode it, too, and ends the stream
	}
	return m
}

// Stream implements leasepb.CallStreamServiceServer.
func (s *callStreamServer) Stream(stream grpc.BidiStreamingServer[leasepb.CallBatch, leasepb.ReplyBatch]) error {
	release, err := s.service.authorizer.whileKnown(stream.Context(), connOf(stream.Context()))
	if err != nil {
		return err
	}
	defer release()
	return s.Server.Stream(stream)
}

// queue counts a batch of calls against the [CallBudget] while the batch waits for its turn.
// Streams from other nodes are exempt: nodes read their replies, and one client must not be able to
// end a stream that carries the calls of all.
func (s *callStreamServer) queue(ctx context.Context, bytes int) (done func(), err error) {
	if connOf(ctx) == nil {
		return func() {}, nil
	}
	release, err := s.service.node.Calls.Reserve(ctx, bytes)
	if err != nil {
		// EXHAUSTED would claim that the calls in progress were not done, so err is not wrapped.
		return nil, fmt.Errorf("%w: call stream closed: %v", lease.ErrOutcomeUnknown, err)
	}
	s.throttled.Inc()
	return func() {
		s.throttled.Dec()
		release()
	}, nil
}

// handle is the [callstream.Handler].
func (s *callStreamServer) handle(ctx context.Context, call *leasepb.Call) (proto.Message, error) {
	handle, ok := s.methods[call.GetMethod()]
	if !ok {
		invalid := &lease.InvalidError{
			Field:   "method",
			Problem: "is " + call.GetMethod().String(),
			Limit:   "one that can be called on a stream",
		}
		return nil, wire.StatusOf(invalid, s.service.node.Backend().Leader()).Err()
	}

	if id := call.GetClusterId(); len(id) > 0 {
		// No budget counts the ID, so keep only enough to reject one that is too long.
		id = id[:min(len(id), lease.MaxClusterIDBytes+1)]
		ctx = context.WithValue(ctx, expectedClusterKey{}, string(id))
		call.ClusterId = nil
	}
	if s.service.mode == localOnly { // only another node may say which client a call is for
		ctx = flow.With(ctx, string(call.GetFlow()))
	}
	call.Flow = nil // frees memory that no budget counts

	decode := func(into any) error { return s.decode(call, into.(*envelope)) }
	response, err := handle(s.service, ctx, decode, s.intercept)
	if err != nil {
		return nil, err
	}
	return response.(proto.Message), nil
}

// decode decodes the request of call. It rejects requests that would delay other calls on the
// stream.
func (s *callStreamServer) decode(call *leasepb.Call, e *envelope) error {
	if size := len(call.GetRequest()); size > wire.MaxStreamCallBytes {
		e.err = &lease.InvalidError{
			Field:   "request",
			Problem: fmt.Sprintf("has %d bytes", size),
			Limit:   fmt.Sprintf("%d on a stream", wire.MaxStreamCallBytes),
		}
		return nil
	}

	err := s.codec.Unmarshal(mem.BufferSlice{mem.SliceBuffer(call.GetRequest())}, e)
	if acquire, ok := e.request.(*leasepb.AcquireRequest); ok && e.err == nil && acquire.GetWaitMs() != 0 {
		e.err = &lease.InvalidError{
			Field:   "wait",
			Problem: fmt.Sprintf("is %d ms", acquire.GetWaitMs()),
			Limit:   "0 on a stream",
		}
	}
	return err
}
