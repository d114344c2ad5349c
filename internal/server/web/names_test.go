package web_test

import (
	"testing"

	"github.com/leasenode/leasenode/api/leasepb"
)

// The server writes snake_case names, while the OpenAPI document uses json_name, which defaults
// to camelCase.
func TestJSONNamesMatchFieldNames(t *testing.T) {
	messages := leasepb.File_api_leasepb_lease_proto.Messages()
	for i := range messages.Len() {
		fields := messages.Get(i).Fields()
		for j := range fields.Len() {
			if f := fields.Get(j); f.JSONName() != string(f.Name()) {
				t.Errorf("%s needs [json_name = %q]", f.FullName(), f.Name())
			}
		}
	}
}
