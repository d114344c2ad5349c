package webpb_test

import (
	"testing"

	"github.com/leasenode/leasenode/internal/server/webpb"
)

// The server writes snake_case names, while the OpenAPI document uses json_name, which defaults
// to camelCase.
func TestJSONNamesMatchFieldNames(t *testing.T) {
	messages := webpb.File_internal_server_webpb_web_proto.Messages()
	for i := range messages.Len() {
		fields := messages.Get(i).Fields()
		for j := range fields.Len() {
			if f := fields.Get(j); f.JSONName() != string(f.Name()) {
				t.Errorf("%s needs [json_name = %q]", f.FullName(), f.Name())
			}
		}
	}
}
