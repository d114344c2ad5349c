package wire_test

import (
	"reflect"
	"testing"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

func TestQuotaRejectionHasRetryInfo(t *testing.T) {
	want := &lease.ExhaustedError{Resource: "r", Limit: 1, Quota: lease.QuotaRate, RetryAfter: time.Second}
	st := wire.StatusOf(want, wire.Leader{})
	if got := wire.FromCall(st.Err(), wire.Mutates); !reflect.DeepEqual(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
	if info, _ := st.Details()[1].(*errdetails.RetryInfo); info.GetRetryDelay().AsDuration() != time.Second {
		t.Errorf("Details() = %v, want a retry delay of 1s", st.Details())
	}
}
