package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/encoding"
	"google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/peerpb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/sendbudget"
	"github.com/leasenode/leasenode/lease"
)

// gRPC rejects an undecodable request before any interceptor runs, and without a reason that
// clients can rely on. Requests are therefore decoded into an [envelope], which stores the error
// for the interceptors to handle like any other.

// maxReadBytes is the largest request that is read, in order to reject it with a reason. gRPC
// rejects larger ones with RESOURCE_EXHAUSTED.
const maxReadBytes = 2 * wire.MaxRequestBytes

// envelope carries a request, or the failure to decode it, from the codec to the handler.
type envelope struct {
	request any
	// err is why request was not decoded; nil if it was.
	err error
	// reserve accounts for the memory of the call. It is nil for the messages of a stream.
	reserve func(bytes int) error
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
	if data.Len() > wire.MaxRequestBytes {
		e.err = wire.ErrRequestTooLarge()
		return nil
	}
	elements, err := countRepeated(data, e.request)
	if err == nil && e.reserve != nil {
		err = e.reserve(callBytes(data.Len(), elements))
	}
	if err != nil {
		e.err = err
		return nil
	}
	if err := c.CodecV2.Unmarshal(data, e.request); err != nil {
		e.err = &lease.InvalidError{Field: "request", Problem: fmt.Sprintf("cannot be decoded (%v)", err), Limit: "a message of leasenode.v1, with valid UTF-8 in every string"}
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
func (n Node) register(server *grpc.Server, desc *grpc.ServiceDesc, service any) {
	server.RegisterService(n.enveloped(desc), service)
}

// enveloped returns desc with methods that take envelopes.
func (n Node) enveloped(desc *grpc.ServiceDesc) *grpc.ServiceDesc {
	ours := *desc
	ours.Methods = slices.Clone(desc.Methods)
	for i := range ours.Methods {
		m := &ours.Methods[i]
		m.Handler = n.decodeEnvelope(m.Handler, "/"+desc.ServiceName+"/"+m.MethodName)
	}
	return &ours
}

// decodeEnvelope returns a handler that sets the flow of a call, reserves its memory, and takes its
// request out of an envelope. A request that was not decoded goes through the interceptors too, so
// it is counted and rejected with a reason.
func (n Node) decodeEnvelope(handle grpc.MethodHandler, method string) grpc.MethodHandler {
	return func(service any, ctx context.Context, decode func(any) error, intercept grpc.UnaryServerInterceptor) (any, error) {
		ctx = n.withFlow(ctx)
		var release func()
		defer func() {
			if release != nil {
				release()
			}
		}()
		e := envelope{reserve: func(bytes int) (err error) {
			release, err = n.Calls.shareOf(method).reserve(ctx, bytes)
			return err
		}}
		response, err := handle(service, ctx, func(request any) error {
			e.request = request
			if err := decode(&e); err != nil {
				return err
			}
			return e.err
		}, intercept)
		if e.err == nil {
			return response, err
		}
		info := &grpc.UnaryServerInfo{Server: service, FullMethod: method}
		return intercept(ctx, nil, info, func(context.Context, any) (any, error) { return nil, e.err })
	}
}

// decodeStream is an interceptor that does the same for streams.
func decodeStream(service any, stream grpc.ServerStream, info *grpc.StreamServerInfo, handle grpc.StreamHandler) error {
	if strings.HasPrefix(info.FullMethod, ourServices) {
		stream = decodingStream{stream}
	}
	return handle(service, stream)
}

type decodingStream struct{ grpc.ServerStream }

// RecvMsg implements grpc.ServerStream.
func (s decodingStream) RecvMsg(request any) error {
	e := envelope{request: request}
	if err := s.ServerStream.RecvMsg(&e); err != nil {
		return err
	}
	return e.err
}
