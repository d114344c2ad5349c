package sim

import (
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/driftclock"
	"github.com/leasenode/leasenode/lease"
)

// clock is a host's monotonic clock with adjustable drift.
type clock struct {
	*driftclock.Clock
	wallOffset time.Duration // offset of the wall clock
	// onWallRead holds an optional func() that runs on every read of the wall clock. Scenario tests block in
	// it, to suspend a leader at the moment when it timestamps an entry.
	onWallRead atomic.Value
}

var _ lease.Clock = (*clock)(nil)

func newClock(rate float64) *clock {
	c := &clock{Clock: driftclock.New(lease.NewSystemClock())}
	c.set(rate, 0)
	return c
}

// Wall includes an arbitrary offset, because correctness must not depend on it.
func (c *clock) Wall() time.Time {
	if onWallRead, ok := c.onWallRead.Load().(func()); ok {
		onWallRead()
	}
	return time.Now().Add(c.wallOffset)
}

// set changes the rate from now on, and jumps ahead once.
func (c *clock) set(rate float64, jump time.Duration) {
	if err := c.Set(faults.ClockState{Rate: rate, Jump: jump}); err != nil {
		panic(err) // a bug in the scenario
	}
}
