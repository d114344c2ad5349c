package wire_test

import (
	"encoding/hex"
	"flag"
	"fmt"
	"os"
	"reflect"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
	spb "google.golang.org/genproto/googleapis/rpc/status"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/streampb"
)

// Clients and nodes of different versions must understand each other. So goldenFile keeps the encoded bytes of sample
// messages, each from the version that added it. These tests check that the current version still reads and writes them
// the same way, and that the samples, which goldens returns, use every field of the API.

var update = flag.Bool("update", false, "add the messages that are missing to the file in testdata; none that is there is changed")

const goldenFile = "testdata/messages.txt"

const goldenHeader = `# Messages as they were written when they were added here. Clients and nodes of all
# versions have to read them as what they are, for ever: add to this file (-update),
# change nothing.
`

// golden is a sample message. Its bytes are in goldenFile, under its name.
type golden struct {
	name    string
	written proto.Message // as this version writes it
	want    any           // what read must return for the stored bytes
	// read converts a protobuf message of the same type as written to its Go value, with a decoder of package wire.
	read func(proto.Message) (any, error)
}

// message returns a golden message that read decodes to want.
func message[M proto.Message, V any](name string, written M, read func(M) (V, error), want V) golden {
	return golden{name: name, written: written, want: want, read: func(m proto.Message) (any, error) {
		return read(m.(M))
	}}
}

// fieldsOnly returns a golden message without a decoder in package wire. Only its fields are compared.
func fieldsOnly[M proto.Message](name string, written M) golden {
	return golden{name: name, written: written, want: nil, read: func(proto.Message) (any, error) { return nil, nil }}
}

// load returns the messages in testdata, by name.
func load(t *testing.T) map[string][]byte {
	t.Helper()
	text, err := os.ReadFile(goldenFile)
	if err != nil && !(*update && os.IsNotExist(err)) {
		t.Fatal(err)
	}
	stored := map[string][]byte{}
	for line := range strings.Lines(string(text)) {
		line = strings.TrimSpace(line)
		if line == "" || line[0] == '#' {
			continue
		}
		name, digits, _ := strings.Cut(line, ":")
		data, err := hex.DecodeString(strings.TrimSpace(digits))
		if _, twice := stored[name]; twice || err != nil {
			t.Fatalf("%s: invalid line for %q: %v", goldenFile, name, err)
		}
		stored[name] = data
	}
	return stored
}

// add appends the golden messages that stored lacks, both to stored and to goldenFile.
func add(t *testing.T, stored map[string][]byte) {
	t.Helper()
	var missing strings.Builder
	if len(stored) == 0 {
		missing.WriteString(goldenHeader)
	}
	for _, g := range goldens() {
		if _, ok := stored[g.name]; ok {
			continue
		}
		data, err := proto.MarshalOptions{Deterministic: true}.Marshal(g.written)
		require.NoError(t, err)
		stored[g.name] = data
		fmt.Fprintf(&missing, "%s: %x\n", g.name, data)
	}
	file, err := os.OpenFile(goldenFile, os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	require.NoError(t, err)
	defer file.Close()
	if _, err := file.WriteString(missing.String()); err != nil {
		t.Fatal(err)
	}
}

// This version must decode the messages in testdata, and encode the same fields, in any order.
func TestGoldenMessages(t *testing.T) {
	stored := load(t)
	if *update {
		add(t, stored)
	}
	for _, g := range goldens() {
		data, ok := stored[g.name]
		if !ok {
			t.Errorf("%s is not in %s: run this with -update", g.name, goldenFile)
			continue
		}
		delete(stored, g.name)
		m := g.written.ProtoReflect().New().Interface()
		if err := proto.Unmarshal(data, m); err != nil {
			t.Errorf("unmarshal %s: %v", g.name, err)
			continue
		}
		if !sameMessage(m, g.written) {
			t.Errorf("%s was written as\n%v\nand now as\n%v", g.name, m, g.written)
		}
		if got, err := g.read(m); err != nil || !reflect.DeepEqual(got, g.want) {
			t.Errorf("%s is read as\n%#v, %v\nwant\n%#v", g.name, got, err, g.want)
		}
	}
	for name := range stored {
		t.Errorf("%s is in %s and is not tested", name, goldenFile)
	}
}

// sameMessage is proto.Equal, except for a gRPC status. Its text may change, and is ignored. Its details are compared
// after decoding, because they contain maps, whose encoding is not deterministic.
func sameMessage(a, b proto.Message) bool {
	s, ok := a.(*spb.Status)
	if !ok {
		return proto.Equal(a, b)
	}
	u := b.(*spb.Status)
	if s.GetCode() != u.GetCode() || len(s.GetDetails()) != len(u.GetDetails()) {
		return false
	}
	for i := range s.GetDetails() {
		x, xerr := s.GetDetails()[i].UnmarshalNew()
		y, yerr := u.GetDetails()[i].UnmarshalNew()
		if xerr != nil || yerr != nil || !proto.Equal(x, y) {
			return false
		}
	}
	return true
}

func TestGoldenMessagesCoverAllFields(t *testing.T) {
	set := map[protoreflect.FullName]bool{}
	for _, g := range goldens() {
		collect(g.written.ProtoReflect(), set)
	}
	for _, messages := range []protoreflect.MessageDescriptors{
		leasepb.File_api_leasepb_lease_proto.Messages(), streampb.File_internal_rpc_streampb_stream_proto.Messages(),
	} {
		for i := range messages.Len() {
			wantFields(t, messages.Get(i), set)
		}
	}
}

// wantFields checks that set has the names of m, its fields and its nested messages. It skips the entry types that
// protobuf generates for maps.
func wantFields(t *testing.T, m protoreflect.MessageDescriptor, set map[protoreflect.FullName]bool) {
	for i := range m.Fields().Len() {
		if name := m.Fields().Get(i).FullName(); !m.IsMapEntry() && !set[name] {
			t.Errorf("%s is in no golden message", name)
		}
	}
	for i := range m.Messages().Len() {
		wantFields(t, m.Messages().Get(i), set)
	}
	if !set[m.FullName()] && !m.IsMapEntry() {
		t.Errorf("%s is not covered by a golden message", m.FullName())
	}
}

// collect records the names of m and its populated fields, recursively.
func collect(m protoreflect.Message, set map[protoreflect.FullName]bool) {
	set[m.Descriptor().FullName()] = true
	if s, ok := m.Interface().(*spb.Status); ok {
		for _, detail := range s.GetDetails() {
			if inner, err := detail.UnmarshalNew(); err == nil {
				collect(inner.ProtoReflect(), set)
			}
		}
		return
	}
	m.Range(func(field protoreflect.FieldDescriptor, value protoreflect.Value) bool {
		set[field.FullName()] = true
		switch {
		case field.Message() == nil || field.IsMap(): // nothing to descend into
		case field.IsList():
			for i := range value.List().Len() {
				collect(value.List().Get(i).Message(), set)
			}
		default:
			collect(value.Message(), set)
		}
		return true
	})
}
