package holder

import (
	"math"
	"time"
)

// renewalAck is what an answered try proves: the store does not end the lease before remaining has
// passed since sent. Both are on the holder's clock.
//
// It holds because the store read the cluster clock after the request had arrived, and so after
// it was sent, and because the cluster clock never runs faster than real time.
type renewalAck struct {
	// sent is the reading of the clock just before the answered try was sent: not before an
	// earlier try of the call, and not at the answer.
	sent time.Duration
	// remaining is from the answer.
	remaining time.Duration
}

// end is the time at which the store may end the lease.
func (p renewalAck) end() time.Duration { return p.sent + p.remaining }

// timing has the durations of a holder's leases. Invariant: 0 < margin < ttl.
type timing struct {
	ttl    time.Duration
	margin time.Duration
}

// countable returns how much of a grant's remaining time the holder can count on. The margin covers
// the clock drift of one TTL, so any time beyond that is reduced in the same proportion.
func (t timing) countable(remaining time.Duration) time.Duration {
	excess := max(0, remaining-t.ttl)
	return remaining - time.Duration(math.Ceil(float64(excess)*(float64(t.margin)/float64(t.ttl))))
}

// deadline is when the holder of a lease with that end must stop.
func (t timing) deadline(end time.Duration) time.Duration { return end - t.margin }

// hardDeadline is when work that has not stopped at the deadline must be ended by force: halfway
// through the margin. The other half covers the act itself and the difference of the clocks'
// rates.
func (t timing) hardDeadline(end time.Duration) time.Duration { return end - t.margin/2 }

// window is how long a new lease can be used.
func (t timing) window() time.Duration { return t.ttl - t.margin }

// interval is the time between rounds of renewals: a third of the ttl, or half of the window if
// the margin leaves less.
func (t timing) interval() time.Duration { return min(t.ttl/3, t.window()/2) }

// maxInterval is the interval with the most jitter.
func (t timing) maxInterval() time.Duration { return t.interval() + t.interval()/10 }

// overlap is the time from a renewal that has no response yet to the next. Waiting for the response
// would limit the tolerable latency to half of the window.
func (t timing) overlap() time.Duration { return (t.maxInterval() + 1) / 2 }

// left returns how much time there is at now to save a lease: until its deadline; after that
// until its end, since a renewal can still resume it; and after its end a whole window, since
// there is no hurry.
func (t timing) left(end, now time.Duration) time.Duration {
	if left := t.deadline(end) - now; left > 0 {
		return left
	}
	if left := end - now; left > 0 {
		return left
	}
	return t.window()
}

// release returns how long to try to release a lease at now: as long as something is left of it.
// After that there is time for one try, since the clock of a store without a leader stands
// still.
func (t timing) release(end, now time.Duration) time.Duration {
	return max(end-now, min(t.window()/3, maxRenewPause))
}

const (
	minRenewPause = 20 * time.Millisecond
	maxRenewPause = time.Second
)

// pause is the time between a failed renewal and the next. It is shorter near the deadline.
func (t timing) pause(left time.Duration) time.Duration {
	return max(min(left/8, maxRenewPause), min(minRenewPause, t.window()/32))
}

// bulkPause is the shortest pause after a failed bulk request.
func (t timing) bulkPause() time.Duration { return min(t.interval()/8, maxRenewPause) }
