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
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// callStreamServer implements CallStreamService, which carries many small calls on one gRPC stream
// (see package callstream). It passes each call through the same interceptors as a unary call, and
// then to the method of the [leaseServer].
type callStreamServer struct {
	*callstream.Server
	service   *leaseServer
	methods   map[streampb.Method]unaryMethod
	intercept grpc.UnaryServerInterceptor
	codec     codec
	throttled prometheus.Gauge // counts the streams whose next calls wait for earlier ones to finish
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
		methods:   map[streampb.Method]unaryMethod{},
		intercept: intercept,
		codec:     newCodec(),
	}

	s.throttled = throttled.WithLabelValues("call_stream")
	s.Server = callstream.NewServer(callstream.Config{
		Handle:    s.handle,
		MaxCalls:  maxCalls,
		UnreadOf:  s.unreadOf,
		Queue:     s.queue,
		ClusterID: clusterGuard{service.node}.id,
	})

	// Find the handler of each method that a stream may carry.
	names := map[string]streampb.Method{
		leasepb.LeaseService_Acquire_FullMethodName:      streampb.Method_METHOD_ACQUIRE,
		leasepb.LeaseService_Renew_FullMethodName:        streampb.Method_METHOD_RENEW,
		leasepb.LeaseService_Release_FullMethodName:      streampb.Method_METHOD_RELEASE,
		leasepb.LeaseService_Forget_FullMethodName:       streampb.Method_METHOD_FORGET,
		leasepb.LeaseService_Get_FullMethodName:          streampb.Method_METHOD_GET,
		leasepb.LeaseService_OpenSession_FullMethodName:  streampb.Method_METHOD_OPEN_SESSION,
		leasepb.LeaseService_RenewSession_FullMethodName: streampb.Method_METHOD_RENEW_SESSION,
	}

	all := service.node.unaryMethods(&leasepb.LeaseService_ServiceDesc, service)
	for name, method := range names {
		s.methods[method] = all[name]
	}
	return s
}

// servesPeers reports whether the streams come from other nodes, on the peer port, rather than from clients.
func (s *callStreamServer) servesPeers() bool { return s.service.mode == localOnly }

// unreadReplies counts the replies that a client has not read against the node's limit on such memory, the
// [sendbudget.ResponseBudget].
type unreadReplies struct{ *sendbudget.ResponseConn }

// unreadOf returns the counter for the replies of the stream of ctx, or nil if they are not counted.
func (s *callStreamServer) unreadOf(ctx context.Context) callstream.Unread {
	if s.servesPeers() { // they are trusted to read their replies
		return nil
	}
	return unreadReplies{connOf(ctx).responses}
}

// Message implements [callstream.Unread]. It returns what to pass to gRPC, so that replies count as unread until gRPC
// has written them.
func (u unreadReplies) Message(replies *streampb.ReplyBatch) any {
	m, err := u.ResponseConn.Message(replies)
	if err != nil {
		return replies // gRPC fails to encode it, too, and ends the stream
	}
	return m
}

// Stream implements streampb.CallStreamServiceServer. It serves the stream for as long as its credentials are
// valid.
func (s *callStreamServer) Stream(stream grpc.BidiStreamingServer[streampb.CallBatch, streampb.ReplyBatch]) error {
	release, err := s.service.authorizer.whileAuthenticated(stream.Context(), connOf(stream.Context()))
	if err != nil {
		return err
	}
	defer release()
	return s.Server.Stream(stream)
}

// queue is called when a batch of calls has to wait, because its stream has too many calls in progress. It counts the
// batch against the [CallBudget] until done() is called. An error ends the stream.
//
// Streams from other nodes are exempt. A follower forwards the calls of all its clients on one stream, and one
// client must not be able to end that.
func (s *callStreamServer) queue(ctx context.Context, bytes int) (done func(), err error) {
	if s.servesPeers() {
		return func() {}, nil
	}
	release, err := s.service.node.Calls.Reserve(ctx, bytes)
	if err != nil {
		// err has the code EXHAUSTED, which means "not applied". But ending the stream also fails the calls in
		// progress, which may be applied. So include only the text of err, with %v.
		return nil, fmt.Errorf("%w: call stream closed: %v", lease.ErrOutcomeUnknown, err)
	}
	s.throttled.Inc()
	return func() {
		s.throttled.Dec()
		release()
	}, nil
}

// handle serves one call of a stream. It is the [callstream.Handler].
func (s *callStreamServer) handle(ctx context.Context, call *streampb.Call) (proto.Message, error) {
	method, ok := s.methods[call.GetMethod()]
	if !ok {
		invalid := &lease.InvalidError{
			Field:   "method",
			Problem: "is " + call.GetMethod().String(),
			Limit:   "one that can be called on a stream",
		}
		return nil, wire.StatusOf(invalid, s.service.node.Backend().Leader()).Err()
	}

	ctx = s.callContext(ctx, call)
	// ctx now has what it needs of these two fields. Free them, because a client can make them large, and no budget
	// counts that memory.
	call.ClusterId = nil
	call.Flow = nil

	// An envelope carries either the decoded request, or the reason why it could not be decoded.
	decode := func(e *envelope) error {
		e.err = s.decode(call, e) // serve passes this rejection through the interceptors
		return nil
	}
	response, err := method.serve(ctx, decode, s.intercept)
	if err != nil {
		return nil, err
	}
	return response.(proto.Message), nil
}

// callContext adds to ctx what a unary call has in its headers, where the interceptors look for it: the expected
// cluster ID, and the flow (the client whose limits apply).
func (s *callStreamServer) callContext(ctx context.Context, call *streampb.Call) context.Context {
	if id := call.GetClusterId(); len(id) > 0 {
		// One byte over the limit is enough for the [clusterGuard] to reject an ID that is too long.
		id = id[:min(len(id), protocol.MaxClusterIDBytes+1)]
		ctx = context.WithValue(ctx, expectedClusterKey{}, string(id))
	}
	if s.servesPeers() { // only another node is trusted to say which client a call is for
		ctx = flow.With(ctx, string(call.GetFlow()))
	}
	return ctx
}

// decode decodes the request of call into e. It rejects large requests and waiting acquires, which would delay the
// other calls on the stream.
func (s *callStreamServer) decode(call *streampb.Call, e *envelope) error {
	if size := len(call.GetRequest()); size > wire.MaxStreamCallBytes {
		return &lease.InvalidError{
			Field:   "request",
			Problem: fmt.Sprintf("has %d bytes", size),
			Limit:   fmt.Sprintf("%d on a stream", wire.MaxStreamCallBytes),
		}
	}
	if err := s.codec.admitAndDecode(mem.BufferSlice{mem.SliceBuffer(call.GetRequest())}, e); err != nil {
		return err
	}
	if acquire, ok := e.request.(*leasepb.AcquireRequest); ok && acquire.GetWaitMs() != 0 {
		return &lease.InvalidError{
			Field:   "wait",
			Problem: fmt.Sprintf("is %d ms", acquire.GetWaitMs()),
			Limit:   "0 on a stream",
		}
	}
	return nil
}
