package lease

import "time"

// Clock is a source of time. Implementations must be safe for concurrent use.
type Clock interface {
	// Monotonic returns the time since an arbitrary fixed origin. It is never negative and never
	// decreases. Only differences between readings of the same clock are meaningful.
	Monotonic() time.Duration
	// Wall returns the time of day. It is used for display only.
	Wall() time.Time
}

// NewSystemClock returns a clock based on Go's monotonic clock, which stops while the machine is
// suspended. That is safe for a leader, whose leases then last longer, but not for a holder, which
// must count that time: use holder.NewClock there.
func NewSystemClock() Clock { return systemClock{origin: time.Now()} }

type systemClock struct{ origin time.Time }

func (c systemClock) Monotonic() time.Duration { return time.Since(c.origin) }
func (c systemClock) Wall() time.Time          { return time.Now() }
