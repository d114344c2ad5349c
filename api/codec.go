package api

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/peerpb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// gRPC rejects an undecodable request before any interceptor runs, and without a reason that
// clients can rely on. Requests are therefore decoded into an [envelope], which stores the error
// for the interceptors to handle like any other.

const (
	// maxReadBytes is the largest message of a client stream that is read, in order to reject it with
	// a reason. gRPC rejects larger ones with RESOURCE_EXHAUSTED.
	maxReadBytes = 2 * wire.MaxRequestBytes
	// maxClientStreams limits the call streams and reflection streams of a client connection. No budget
	// counts their unread messages.
	maxClientStreams = 8
)

// envelope carries a request, or the failure to decode it, from the codec to the handler.
type envelope struct {
	request any
	// err is why request was not decoded; nil if it was.
	err error
	// memory accounts for the call. It is nil for health checks and the messages of a client stream.
	memory *admission.Reservation
	// maxBytes, unless 0, limits the request further.
	maxBytes int64
	// streamed is set if more requests may follow.
	streamed bool
}

// admit checks the encoded size of the request, and reserves memory for it.
func (e *envelope) admit(size int64) error {
	switch {
	case e.maxBytes > 0 && size > e.maxBytes:
		return &lease.InvalidError{Field: "request", Problem: fmt.Sprintf("has %d bytes", size), Limit: fmt.Sprintf("at most %d", e.maxBytes)}
	case size > wire.MaxRequestBytes:
		return wire.ErrRequestTooLarge()
	}
	return e.memory.Add(admission.CallBytes(int(size), 0))
}

// codec is gRPC's codec for protobuf, with envelopes and messages of the send budget.
type codec struct{ encoding.CodecV2 }

func newCodec() codec { return codec{encoding.GetCodecV2(proto.Name)} }

// Marshal implements encoding.CodecV2.
func (c codec) Marshal(message any) (mem.BufferSlice, error) {
	if m, ok := message.(*sendbudget.Message); ok {
		return m.Buffers(), nil
	}
	return c.CodecV2.Marshal(message)
}

// Unmarshal implements encoding.CodecV2. It never fails for an envelope.
func (c codec) Unmarshal(data mem.BufferSlice, into any) error {
	e, ok := into.(*envelope)
	if !ok {
		return c.CodecV2.Unmarshal(data, into)
	}
	e.err = e.admit(int64(data.Len()))
	if e.err == nil {
		e.err = c.decode(data, e)
	}
	return nil
}

// decode decodes a request that e has admitted.
func (c codec) decode(data mem.BufferSlice, e *envelope) error {
	elements, err := countRepeated(data, e.request)
	if err != nil {
		return err
	}
	if err := e.memory.Add(elements * admission.ElementOverhead); err != nil {
		return err
	}
	if err := c.CodecV2.Unmarshal(data, e.request); err != nil {
		if m, ok := e.request.(protoreflect.ProtoMessage); ok {
			if err := checkUTF8(data.Materialize(), m.ProtoReflect().Descriptor()); err != nil {
				return err
			}
		}
		return &lease.InvalidError{Field: "request", Problem: fmt.Sprintf("cannot be decoded (%v)", err), Limit: "a message of leasenode.v1"}
	}
	return nil
}

// checkUTF8 returns an error for the first string of an encoded message that is not valid UTF-8.
// Unlike the error of protobuf, it names the field.
func checkUTF8(data []byte, message protoreflect.MessageDescriptor) *lease.InvalidError {
	for len(data) > 0 {
		number, kind, size := protowire.ConsumeField(data)
		if size < 0 {
			break
		}
		_, _, tagSize := protowire.ConsumeTag(data)
		value, _ := protowire.ConsumeBytes(data[tagSize:size])
		data = data[size:]
		switch field := message.Fields().ByNumber(number); {
		case field == nil || kind != protowire.BytesType:
		case field.Kind() == protoreflect.StringKind && !utf8.Valid(value):
			return &lease.InvalidError{Field: string(field.Name()), Problem: fmt.Sprintf("is %.80q", value), Limit: "valid UTF-8"}
		case field.Message() != nil:
			if err := checkUTF8(value, field.Message()); err != nil {
				if field.IsMap() {
					err.Field = string(field.Name())
				}
				return err
			}
		}
	}
	return nil
}

// repeatedField is a repeated field or a map of a request, with the limit on its elements.
type repeatedField struct {
	name   string
	number protowire.Number
	limit  int
}

// maxElements limits the fields that have no limit of their own. Valid requests have far fewer.
const maxElements = 256

func repeatedFieldOf(request any) (repeatedField, bool) {
	switch request.(type) {
	case *leasepb.AcquireRequest:
		return repeatedField{"attributes", 5, lease.MaxAttributes}, true
	case *leasepb.BatchRenewRequest:
		return repeatedField{"renewals", 1, lease.MaxBatchRenew}, true
	case *leasepb.BatchReleaseRequest:
		return repeatedField{"releases", 1, lease.MaxBatchRelease}, true
	case *leasepb.RenewSessionRequest:
		return repeatedField{"releases", 4, lease.MaxBatchRelease}, true
	case *leasepb.RetireRequest:
		return repeatedField{"keys", 1, lease.MaxBatchRetire}, true
	case *leasepb.CallBatch:
		return repeatedField{"calls", 1, callstream.MaxBatchCalls}, true
	case *leasepb.ChangeSettingsRequest:
		return repeatedField{"settings", 1, maxElements}, true
	case *peerpb.StateRequest:
		return repeatedField{"digests", 2, maxElements}, true
	default:
		return repeatedField{}, false
	}
}

// countRepeated counts the elements of an encoded request, and rejects too many: an element of 2
// bytes takes over 100 in memory.
func countRepeated(data mem.BufferSlice, request any) (int, error) {
	field, ok := repeatedFieldOf(request)
	if !ok {
		return 0, nil
	}
	buffer := data.MaterializeToBuffer(mem.DefaultBufferPool())
	defer buffer.Free()
	n := 0
	for rest := buffer.ReadOnlyData(); len(rest) > 0; {
		number, _, size := protowire.ConsumeField(rest)
		if size < 0 {
			break // decoding fails here too, but only after allocating the elements so far
		}
		if number == field.number {
			n++
		}
		rest = rest[size:]
	}
	return n, checkBatch(field.name, n, field.limit)
}

// register registers service with methods that take envelopes.
func (n Config) register(server *grpc.Server, desc *grpc.ServiceDesc, service any) {
	c := newCodec()
	server.RegisterService(wrapMethods(n.enveloped(desc), func(handle grpc.MethodHandler, _ string) grpc.MethodHandler {
		return func(service any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
			return handle(service, ctx, func(e any) error { return c.receive(ctx, e.(*envelope), decode) }, intercept)
		}
	}), service)
}

// enveloped returns desc with methods that take envelopes.
func (n Config) enveloped(desc *grpc.ServiceDesc) *grpc.ServiceDesc {
	return wrapMethods(desc, n.decodeEnvelope)
}

// wrapMethods returns a copy of desc with its unary methods wrapped.
func wrapMethods(desc *grpc.ServiceDesc, wrap func(handle grpc.MethodHandler, method string) grpc.MethodHandler) *grpc.ServiceDesc {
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
	return func(service any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
		ctx, err := n.authenticate(ctx)
		if err != nil {
			return nil, rejectUndecoded(ctx, intercept, method, err)
		}
		e := envelope{memory: n.Calls.NewReservation(ctx, admission.IsRenewal(method))}
		defer e.memory.Release()
		response, err := handle(service, ctx, func(request any) error {
			e.request = request
			if err := decode(&e); err != nil {
				return err
			}
			return e.err
		}, intercept)
		if e.err != nil {
			return nil, rejectUndecoded(ctx, intercept, method, e.err)
		}
		return response, err
	}
}

// rejectUndecoded passes a call without a request through the interceptors, so that it is counted
// and rejected with a reason.
func rejectUndecoded(ctx context.Context, intercept grpc.UnaryServerInterceptor, method string, reason error) error {
	_, err := intercept(ctx, nil, &grpc.UnaryServerInfo{FullMethod: method}, func(context.Context, any) (any, error) { return nil, reason })
	return err
}

// decodeStream is an interceptor that does for streams what [Config.decodeEnvelope] does.
func (n Config) decodeStream(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	ctx := stream.Context()
	conn := connOf(stream.Context())
	decoding := decodingStream{ServerStream: stream, info: info}
	switch {
	case info.FullMethod == healthpb.Health_Watch_FullMethodName:
		decoding.blank.maxBytes = maxHealthBytes
	case denialOf(ctx) != nil:
		return statusFor(info.FullMethod, denialOf(ctx))
	case !info.IsClientStream:
		decoding.blank.memory = n.Calls.NewReservation(ctx, false)
	case conn != nil:
		defer conn.owner.clientStreams.Add(-1)
		if conn.owner.clientStreams.Add(1) > maxClientStreams {
			return statusFor(info.FullMethod, &lease.ExhaustedError{Resource: callstream.StreamsResource, Limit: maxClientStreams})
		}
	}
	return handle(service, decoding)
}

// statusFor converts err to a status for health and reflection, which the [errorGuard] skips.
func statusFor(method string, err error) error {
	if err == nil || strings.HasPrefix(method, ourServices) {
		return err
	}
	return wire.StatusOf(err, Leader{}).Err()
}

type decodingStream struct {
	grpc.ServerStream
	info *grpc.StreamServerInfo
	// blank has the limits of each message.
	blank envelope
}

// RecvMsg implements grpc.ServerStream. The handler accounts for a request that it keeps.
func (s decodingStream) RecvMsg(request any) (err error) {
	e := s.blank
	e.request = request
	e.streamed = s.info.IsClientStream
	defer e.memory.Release()
	switch body, isHTTP := readerOf(s.Context()).(bodyReader); {
	case !e.streamed:
		err = newCodec().receive(s.Context(), &e, s.ServerStream.RecvMsg)
	case isHTTP:
		err = newCodec().readRequest(body, &e)
	default:
		err = s.ServerStream.RecvMsg(&e)
	}
	return cmp.Or(err, statusFor(s.info.FullMethod, e.err))
}
