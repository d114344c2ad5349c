package protocol_test

import (
	"fmt"
	"reflect"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

func TestRequestsAsMutations(t *testing.T) {
	attributes := map[string]string{"addr": "h:1"}
	for name, c := range map[string]struct{ got, want protocol.Mutation }{
		"acquire": {
			protocol.MutationOf(lease.AcquireRequest{Key: "k", Owner: "o", TTL: time.Second, RequestID: "id", Attributes: attributes}),
			protocol.Mutation{Op: lease.OpAcquire, Key: "k", Owner: "o", TTL: time.Second, RequestID: "id", Attributes: attributes},
		},
		"renew": {
			protocol.MutationOf(lease.RenewRequest{Key: "k", Owner: "o", Epoch: 2, TTL: time.Second}),
			protocol.Mutation{Op: lease.OpRenew, Key: "k", Owner: "o", Epoch: 2, TTL: time.Second},
		},
		"release": {
			protocol.MutationOf(lease.ReleaseRequest{Key: "k", Owner: "o", Epoch: 2}),
			protocol.Mutation{Op: lease.OpRelease, Key: "k", Owner: "o", Epoch: 2},
		},
		"forget": {
			protocol.MutationOf(lease.ForgetRequest{Key: "k", Owner: "o", Epoch: 2}),
			protocol.Mutation{Op: lease.OpForget, Key: "k", Owner: "o", Epoch: 2},
		},
	} {
		if !reflect.DeepEqual(c.got, c.want) {
			t.Errorf("%s is %+v, want %+v", name, c.got, c.want)
		}
		if err := c.got.Validate(); err != nil {
			t.Errorf("%s: Validate() = %v, want nil", name, err)
		}
	}
}

func TestInstantFromMillis(t *testing.T) {
	for _, ms := range []int64{0, 1, 1_764_000_000_123} {
		instant := protocol.InstantFromMillis(ms)
		assert.Equal(t, ms*1_000_000, int64(instant), "nanoseconds")
		assert.Equal(t, ms, instant.Millis(), "round trip")
	}
}

// Logs store the numbers, and package lease has the names, which metrics use.
func TestSessionOpNumbersAndNamesAreStable(t *testing.T) {
	ops := []lease.Op{protocol.OpOpenSession, protocol.OpRenewSession, protocol.OpDetach}
	assert.Equal(t, []lease.Op{8, 9, 10}, ops)
	assert.Equal(t, "[open_session renew_session detach]", fmt.Sprint(ops))
}
