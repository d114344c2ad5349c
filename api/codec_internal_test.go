package api

import (
	"bytes"
	"errors"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/mem"
	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/peerpb"
	"github.com/leasenode/leasenode/lease"
)

// A request that is small on the wire can take much memory once it is decoded, for example if it has many empty
// elements. So the codec checks a request before it decodes it. It decodes into an envelope, and reports a rejection in
// the envelope's field err, instead of returning it.

// This visits every repeated field of every request, so it fails if a new one is missing from repeatedFieldOf.
func TestRepeatedFieldsAreLimitedBeforeDecoding(t *testing.T) {
	for _, file := range []protoreflect.FileDescriptor{leasepb.File_api_leasepb_lease_proto, peerpb.File_internal_rpc_peerpb_peer_proto} {
		for s := range file.Services().Len() {
			methods := file.Services().Get(s).Methods()
			for m := range methods.Len() {
				fields := methods.Get(m).Input().Fields()
				for f := range fields.Len() {
					if field := fields.Get(f); field.Cardinality() == protoreflect.Repeated {
						checkLimited(t, field)
					}
				}
			}
		}
	}
}

// checkLimited checks that a request with 1,001 empty elements in field, which exceeds every limit, is rejected
// without being decoded.
func checkLimited(t *testing.T, field protoreflect.FieldDescriptor) {
	t.Helper()
	kind, err := protoregistry.GlobalTypes.FindMessageByName(field.ContainingMessage().FullName())
	require.NoError(t, err)
	emptyElement := append(protowire.AppendTag(nil, field.Number(), protowire.BytesType), 0) // a tag and length 0
	many := bytes.Repeat(emptyElement, 1001)
	for name, data := range map[string][]byte{"well-formed": many, "malformed at the end": append(many, 0xff)} {
		request := kind.New().Interface()
		e := envelope{request: request}
		require.NoError(t, newCodec().Unmarshal(mem.BufferSlice{mem.SliceBuffer(data)}, &e))
		invalid, ok := errors.AsType[*lease.InvalidError](e.err)
		if !ok || invalid.Field != string(field.Name()) || proto.Size(request) > 0 {
			t.Errorf("%s, %s: %d bytes decoded, %v, want none and an InvalidError for the field", field.FullName(), name, proto.Size(request), e.err)
		}
	}
}

// A thousand empty renewals are 2,000 bytes on the wire, but count as 128,000 once decoded, which exceeds the
// budget.
func TestMemoryIsReservedBeforeDecoding(t *testing.T) {
	request := &leasepb.BatchRenewRequest{}
	e := envelope{request: request, memory: NewCallBudget(100_000).NewReservation(t.Context(), false)}
	emptyRenewals := bytes.Repeat([]byte{0x0a, 0}, 1000) // field 1, with length 0
	require.NoError(t, newCodec().Unmarshal(mem.BufferSlice{mem.SliceBuffer(emptyRenewals)}, &e))
	if e.err == nil || len(request.GetRenewals()) > 0 {
		t.Errorf("decoded %d renewals with error %v, want none and a rejection", len(request.GetRenewals()), e.err)
	}
}
