package wire_test

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

func TestCompactRenewals(t *testing.T) {
	reqs := []lease.RenewRequest{{Key: "k", Owner: "o", Epoch: 3}}
	result := lease.Result{
		Record: lease.Record{Key: "k", Owner: "o", Epoch: 3, LeaseUntil: lease.InstantFromMillis(1500), ForgottenAtEpoch: 2},
		Now:    lease.InstantFromMillis(500), Remaining: time.Second - 1, Changed: true,
	}
	want, _ := wire.ResultFromProto(wire.MutationResultToProto(result))
	p := &leasepb.BatchRenewResponse{Renewed: wire.RenewedToProto([]lease.Outcome{{Result: result}})}
	if got, err := wire.RenewalsFromProto(p, reqs); err != nil || !reflect.DeepEqual(got, []lease.Outcome{{Result: want}}) {
		t.Errorf("got %+v, %v; want %+v", got, err, want)
	}
	for _, remaining := range [][]int64{nil, {-1}, {1, 1}} {
		p.Renewed.RemainingMs = remaining
		if _, err := wire.RenewalsFromProto(p, reqs); !errors.Is(err, lease.ErrOutcomeUnknown) {
			t.Errorf("RenewalsFromProto(remaining_ms %v) = %v, want ErrOutcomeUnknown", remaining, err)
		}
	}
	if wire.RenewedToProto([]lease.Outcome{{Result: result}, {Err: lease.ErrUnavailable}}) != nil {
		t.Error("a batch with a failure is compact")
	}
}
