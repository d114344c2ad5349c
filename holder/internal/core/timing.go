package core

import (
	"math"
	"time"
)

// instant is a reading of the holder's monotonic clock, as opposed to a length of time.
type instant = time.Duration

// Timing has the durations of a holder's leases, and derives all deadlines and delays from them. Invariant: 0 <
// Margin < TTL.
//
// The examples in this file use a TTL of 10 s and a margin of 2 s. For a renewal that is sent at 0 s:
//
//	3.3 s  interval       The next renewal is sent.
//	  8 s  deadline       Without a renewal, the work must stop. These 8 s are the "window".
//	  9 s  hard deadline  Work that is still running must be ended by force.
//	 10 s  end            The store may grant the key to another owner.
type Timing struct {
	TTL    time.Duration
	Margin time.Duration
	// RenewInterval shortens the time between renewals, unless it is 0.
	RenewInterval time.Duration
}

// end returns the end of a lease or session after a renewal. sent is when the request was sent, and remaining
// is the time left according to the response.
func (t Timing) end(sent instant, remaining time.Duration) instant {
	return sent + min(remaining, t.TTL)
}

// countable returns how much of a grant's remaining time the holder can count on. A grant can be longer than the TTL,
// but the margin covers the clock drift of only one TTL. So the time beyond the TTL gets a margin of its own, in the
// same proportion. For a grant of 30 s:
//
//	the first 10 s     count in full; [Timing.deadline] subtracts their margin
//	the other 20 s     lose a fifth, as 2 s is a fifth of 10 s
//	the result         10 s + 16 s = 26 s
func (t Timing) countable(remaining time.Duration) time.Duration {
	excess := max(0, remaining-t.TTL)
	driftRate := float64(t.Margin) / float64(t.TTL)
	drift := time.Duration(math.Ceil(float64(excess) * driftRate))
	return remaining - drift
}

// deadline is when the holder of a lease with that end must stop.
func (t Timing) deadline(end instant) instant { return end - t.Margin }

// UntilHardDeadline returns the time until the hard deadline of a lease in phase p. That is halfway through the
// margin, or now if the lease is lost. The other half of the margin covers clock drift, and the time that
// ending the work takes. untilDeadline is negative after the deadline.
func (t Timing) UntilHardDeadline(p Phase, untilDeadline time.Duration) time.Duration {
	switch p {
	case Lost:
		return 0
	case Released:
		return Never
	default:
		return untilDeadline + t.Margin/2
	}
}

// Window is how long a new lease can be used.
func (t Timing) Window() time.Duration { return t.TTL - t.Margin }
