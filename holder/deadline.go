package holder

import (
	"math"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// renewalAck is what a successful attempt proves: the lease does not expire before sent + remaining
// on the holder's clock.
//
// This holds because the store read the cluster clock after the request was sent, and the cluster
// clock never runs faster than real time.
type renewalAck struct {
	// sent is the clock reading just before the successful attempt was sent.
	sent time.Duration
	// remaining comes from the response.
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

// interval is the time between rounds of renewals: a third of the TTL, or half of the window if
// the margin leaves less.
func (t timing) interval() time.Duration { return min(t.ttl/3, t.window()/2) }

// maxInterval is the interval with the most jitter.
func (t timing) maxInterval() time.Duration { return t.interval() + t.interval()/10 }

// pace grows with the size of a request, to a whole interval for a full batch. It spaces repetitions,
// which would otherwise amplify an overload.
func (t timing) pace(size int) time.Duration {
	return t.maxInterval() * time.Duration(size) / lease.MaxBatchRenew
}

// overlap is the time from size renewals that have no response yet to the next. Waiting for it
// would limit the tolerable latency to half of the window.
func (t timing) overlap(size int) time.Duration { return max((t.maxInterval()+1)/2, t.pace(size)) }

// left returns the time available at now to save a lease. That is the time to its deadline, or
// after that to its expiry, since a renewal can still resume it. After expiry nothing is urgent, so
// it is a full window.
func (t timing) left(end, now time.Duration) time.Duration {
	if left := t.deadline(end) - now; left > 0 {
		return left
	}
	if left := end - now; left > 0 {
		return left
	}
	return t.window()
}

// release returns the timeout for releasing a lease at now: the time until it expires, but at least
// enough for one attempt, because the cluster clock is paused while there is no leader.
func (t timing) release(end, now time.Duration) time.Duration {
	return max(end-now, min(t.window()/3, maxRetryDelay))
}

const (
	minRetryDelay = 20 * time.Millisecond
	maxRetryDelay = time.Second
)

// retryDelay is the time between a failed renewal and the next. Unlike a backoff, it shrinks as the
// deadline approaches.
func (t timing) retryDelay(left time.Duration) time.Duration {
	return max(min(left/8, maxRetryDelay), min(minRetryDelay, t.window()/32))
}

// retryAt returns when to retry a request of size renewals that has failed at now.
func (t timing) retryAt(end, now time.Duration, size int) time.Duration {
	return now + t.retryDelay(max(t.left(end, now), t.pace(size)))
}
