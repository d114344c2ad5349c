package client

import (
	"slices"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// countingClock advances by 1 with each reading. Its count is in a slice, so == panics on its values.
type countingClock struct{ count []time.Duration }

func (c countingClock) Monotonic() time.Duration {
	c.count[0]++
	return c.count[0]
}
func (c countingClock) Wall() time.Time { return time.Time{} }

// readings returns the send time of each renewal in a batch, on that renewal's clock. Adjacent renewals with the same
// clock must share one reading. A clock that cannot be compared is read each time, and a nil clock reads as 0.
func TestRenewalsOfOneClockShareAReading(t *testing.T) {
	uncomparable := countingClock{[]time.Duration{10}}
	shared := &countingClock{[]time.Duration{100}}
	var reqs []lease.RenewRequest
	for _, clock := range []lease.Clock{uncomparable, uncomparable, shared, shared, nil, shared} {
		reqs = append(reqs, lease.RenewRequest{Clock: clock})
	}
	if got := readings(reqs); !slices.Equal(got, []time.Duration{11, 12, 101, 101, 0, 102}) {
		t.Errorf("readings = %v, want [11 12 101 101 0 102]", got)
	}
}
