package api

import (
	"fmt"
	"unicode/utf8"

	"google.golang.org/grpc/encoding"
	grpcproto "google.golang.org/grpc/encoding/proto"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/leasenode/leasenode/api/internal/admission"
	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/peerpb"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file decodes requests. It differs from gRPC's own codec in two ways:
//
//   - It checks the size of a request and the number of its elements, and reserves memory for them, before it
//     decodes anything.
//   - It does not return decoding errors to gRPC, which would reject the call before any interceptor runs, and
//     without a reason that clients can rely on. Instead, the handlers in register.go pass an [envelope] to
//     decode into. The codec stores the error there, and the handler reports it like any other.

const (
	// maxReadBytes is gRPC's own limit on a message. It is above ours, so that a message that is somewhat too
	// large reaches the codec, and is rejected with a reason.
	maxReadBytes = 2 * wire.MaxRequestBytes
	// maxClientStreams limits the streams of a connection on which the client sends many messages: call streams
	// and reflection. gRPC buffers those messages where no budget counts them.
	maxClientStreams = 8
)

// envelope carries a request, or the failure to decode it, from the codec to the handler.
type envelope struct {
	request any
	// err is why request was not decoded; nil if it was.
	err error
	// memory is the call's share of the [CallBudget]. It is nil, and then counts nothing, for health checks and
	// for streams with many requests.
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
		return &lease.InvalidError{
			Field:   "request",
			Problem: fmt.Sprintf("has %d bytes", size),
			Limit:   fmt.Sprintf("at most %d", e.maxBytes),
		}
	case size > wire.MaxRequestBytes:
		return wire.ErrRequestTooLarge()
	}
	return e.memory.Add(admission.CallBytes(int(size), 0)) // 0 elements so far: decode counts and adds them
}

// codec is gRPC's codec for protobuf, extended to decode into an [envelope], and to pass on a
// [sendbudget.Message], which is a response that is already encoded.
type codec struct{ encoding.CodecV2 }

func newCodec() codec { return codec{encoding.GetCodecV2(grpcproto.Name)} }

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
	e.err = c.admitAndDecode(data, e)
	return nil
}

// fill copies a request that the HTTP API has already decoded into e. Like the codec, it first reserves memory, and
// sets e.err if there is none.
func (e *envelope) fill(request any) {
	message := request.(proto.Message)
	bytes := admission.CallBytes(proto.Size(message), admission.BatchSize(request))
	e.err = e.memory.Add(bytes)
	if e.err == nil {
		proto.Merge(e.request.(proto.Message), message)
	}
}

// admitAndDecode decodes data into the request of e, if its size is acceptable.
func (c codec) admitAndDecode(data mem.BufferSlice, e *envelope) error {
	if err := e.admit(int64(data.Len())); err != nil {
		return err
	}
	return c.decode(data, e)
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
		return explainUndecodable(data, e.request, err)
	}
	return nil
}

// explainUndecodable returns the rejection of a request that protobuf has failed to decode with cause.
func explainUndecodable(data mem.BufferSlice, request any, cause error) error {
	if m, ok := request.(protoreflect.ProtoMessage); ok {
		if invalid := checkUTF8(data.Materialize(), m.ProtoReflect().Descriptor()); invalid != nil {
			return invalid
		}
	}
	return &lease.InvalidError{
		Field:   "request",
		Problem: fmt.Sprintf("cannot be decoded (%v)", cause),
		Limit:   "a message of leasenode.v1",
	}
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

		field := message.Fields().ByNumber(number)
		if field == nil || kind != protowire.BytesType {
			continue
		}

		switch {
		case field.Kind() == protoreflect.StringKind && !utf8.Valid(value):
			return &lease.InvalidError{
				Field:   string(field.Name()),
				Problem: fmt.Sprintf("is %.80q", value),
				Limit:   "valid UTF-8",
			}
		case field.Message() != nil:
			if err := checkUTF8(value, field.Message()); err != nil {
				// A map entry is encoded as a message with the fields "key" and "value". The name of the map is
				// more useful.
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

// repeatedFieldOf returns the repeated field of a request, if it has one. The numbers are the field
// numbers in the .proto files.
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
	case *streampb.CallBatch:
		return repeatedField{"calls", 1, callstream.MaxBatchCalls}, true
	case *leasepb.ChangeSettingsRequest:
		return repeatedField{"settings", 1, maxElements}, true
	case *peerpb.StateRequest:
		return repeatedField{"digests", 2, maxElements}, true
	default:
		return repeatedField{}, false
	}
}

// countRepeated counts the elements of the repeated field in data, which is the encoding of a message of the
// type of request. It rejects too many. The size limit alone is not enough, because an empty element is 2 bytes
// on the wire, but over 100 once it is decoded.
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
