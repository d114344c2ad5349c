package web_test

import (
	"encoding/json"
	"fmt"
	"net/http"
	"strings"
	"testing"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/leasenode/leasenode/api/leasepb"
)

// fill sets all fields of m that are not set, and those of the messages in it.
func fill(m protoreflect.Message) {
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if oneof := field.ContainingOneof(); m.Has(field) || oneof != nil && m.WhichOneof(oneof) != nil {
			continue
		}
		switch {
		case field.IsMap():
			value := protoreflect.ValueOfString("v")
			if field.MapValue().Kind() == protoreflect.Uint64Kind {
				value = protoreflect.ValueOfUint64(7)
			}
			m.Mutable(field).Map().Set(protoreflect.ValueOfString("name").MapKey(), value)
		case field.IsList() && field.Message() != nil:
			fill(m.Mutable(field).List().AppendMutable().Message())
		case field.IsList():
			m.Mutable(field).List().Append(nonZero(field))
		case field.Message() != nil:
			fill(m.Mutable(field).Message())
		default:
			m.Set(field, nonZero(field))
		}
	}
}

// nonZero returns a value that is not the zero value.
func nonZero(field protoreflect.FieldDescriptor) protoreflect.Value {
	switch field.Kind() {
	case protoreflect.BoolKind:
		return protoreflect.ValueOfBool(true)
	case protoreflect.StringKind:
		return protoreflect.ValueOfString("text")
	case protoreflect.BytesKind:
		return protoreflect.ValueOfBytes([]byte("bytes"))
	case protoreflect.Int32Kind:
		return protoreflect.ValueOfInt32(7)
	case protoreflect.Int64Kind:
		return protoreflect.ValueOfInt64(7)
	case protoreflect.Uint64Kind:
		return protoreflect.ValueOfUint64(7)
	case protoreflect.EnumKind:
		return protoreflect.ValueOfEnum(1)
	default:
		panic(field.FullName())
	}
}

// emptyFields returns the paths of the zero or empty fields in a JSON value.
func emptyFields(path string, value any) (paths []string) {
	switch v := value.(type) {
	case map[string]any:
		for name, inner := range v {
			paths = append(paths, emptyFields(path+"."+name, inner)...)
		}
		if len(v) > 0 {
			return paths
		}
	case []any:
		for i, inner := range v {
			paths = append(paths, emptyFields(fmt.Sprintf("%s[%d]", path, i), inner)...)
		}
		if len(v) > 0 {
			return paths
		}
	case string:
		if v != "" && v != "0" {
			return nil
		}
	case bool:
		if v {
			return nil
		}
	case float64:
		if v != 0 {
			return nil
		}
	}
	return []string{path}
}

// Every field of the leasepb requests and responses must survive conversion.
func TestConversionCoversAllFields(t *testing.T) {
	batch := func(name, request string) string { return fmt.Sprintf(`{"%s": [%s]}`, name, request) }
	const renewal, release = `{"key": "k", "owner": "o", "epoch": "1", "ttl_ms": 1, "session": "1"}`, `{"key": "k", "owner": "o", "epoch": "1", "to": "t", "keep_ms": 1, "session": "1"}`
	for _, c := range []struct {
		path, body string
		response   proto.Message
	}{
		{"/v1/acquire", `{"key": "k", "owner": "o", "ttl_ms": 1, "request_id": "r", "attributes": {"a": "b"}, "wait_ms": 1, "waited_ms": 1}`, &leasepb.AcquireResponse{}},
		{"/v1/renew", renewal, &leasepb.RenewResponse{}},
		{"/v1/renew-batch", batch("renewals", renewal), &leasepb.BatchRenewResponse{}},
		{"/v1/release", release, &leasepb.ReleaseResponse{}},
		{"/v1/release-batch", batch("releases", release), &leasepb.BatchReleaseResponse{}},
		{"/v1/open-session", `{"owner": "o", "ttl_ms": 1}`, &leasepb.SessionResponse{}},
		{"/v1/renew-session", `{"session": "1", "owner": "o", "acknowledged": "1", "releases": [` + release + `]}`, &leasepb.SessionResponse{}},
		{"/v1/sessions?after=1&stale=true&page_size=1", "", &leasepb.SessionsResponse{}},
		{"/v1/forget", `{"key": "k", "owner": "o", "epoch": "1"}`, &leasepb.ForgetResponse{}},
		{"/v1/evict", `{"key": "k", "epoch": "1", "now": true, "by": "b"}`, &leasepb.EvictResponse{}},
		{"/v1/retire", `{"keys": ["k"], "with_floor": true, "by": "b"}`, &leasepb.RetireResponse{}},
		{"/v1/lease?key=k&stale=true", "", &leasepb.GetResponse{}},
		{"/v1/leases?prefix=p&held_only=true&stale=true&page_size=1&page_token=t", "", &leasepb.ListResponse{}},
		{"/v1/history?key=k&stale=true&page_size=1&page_token=t&prefix=p&from_index=7", "", &leasepb.HistoryResponse{}},
		{"/v1/waiters?key=k&skip=1&page_size=1", "", &leasepb.WaitersResponse{}},
		{"/v1/status", "", &leasepb.StatusResponse{}},
		{"/v1/settings", "", &leasepb.SettingsResponse{}},
		{"/v1/settings", `{"settings": {"max-keys": "1"}}`, &leasepb.SettingsResponse{}},
		{"/v1/init", `{"epoch_floor": "1", "dry_run": true, "expected_id": "c", "await_restore": true}`, &leasepb.InitResponse{}},
		{"/v1/members", `{"action": "add", "id": "n4"}`, &leasepb.ChangeMemberResponse{}},
	} {
		fill(c.response.ProtoReflect())
		calls := &fakeCalls{response: c.response}
		w, _ := serve(newHandler(t, calls), c.path, c.body)
		var result any
		if err := json.Unmarshal(w.Body.Bytes(), &result); err != nil || w.Code != http.StatusOK {
			t.Errorf("%s: %d, %s, want 200 with JSON", c.path, w.Code, w.Body)
			continue
		}
		if paths := emptyFields("", result); len(paths) > 0 {
			t.Errorf("the response of %s lacks %s", c.path, strings.Join(paths, ", "))
		}
		request := calls.called[0]
		filled := proto.Clone(request)
		fill(filled.ProtoReflect())
		if !proto.Equal(request, filled) {
			t.Errorf("%s: request = %v, want all fields set as in %v", c.path, request, filled)
		}
	}
}
