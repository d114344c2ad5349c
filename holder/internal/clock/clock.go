// Package clock provides the clock on which holders measure leases.
package clock

import (
	"math"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// New returns a clock that keeps running during suspend, if the system has one; see
// holder.NewClock.
func New() lease.Clock {
	if _, ok := sinceBoot(); ok {
		return bootClock{}
	}
	return lease.NewSystemClock()
}

// bootClock measures the time since the machine booted. Each operating system has its own sinceBoot.
type bootClock struct{}

func (bootClock) Monotonic() time.Duration {
	now, ok := sinceBoot()
	if !ok { // fail safe: without a clock, every lease counts as expired
		return math.MaxInt64
	}
	return now
}

func (bootClock) Wall() time.Time { return time.Now() }
