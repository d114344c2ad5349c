package client

import (
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// countingClock counts its readings. The type is not comparable.
type countingClock struct{ count []time.Duration }

func (c countingClock) Monotonic() time.Duration {
	c.count[0]++
	return c.count[0]
}
func (c countingClock) Wall() time.Time { return time.Time{} }

// Each reading advances a clock by 1. own cannot be compared, so it is read for each request. shared is a
// pointer, so adjacent requests share a reading. A nil clock reads as 0.
func TestRenewalsOfOneClockShareAReading(t *testing.T) {
	own := countingClock{[]time.Duration{10}}
	shared := &countingClock{[]time.Duration{100}}
	var reqs []lease.RenewRequest
	for _, clock := range []lease.Clock{own, own, shared, shared, nil, shared} {
		reqs = append(reqs, lease.RenewRequest{Clock: clock})
	}
	if got := readings(reqs); !slices.Equal(got, []time.Duration{11, 12, 101, 101, 0, 102}) {
		t.Errorf("readings = %v, want [11 12 101 101 0 102]", got)
	}
}
