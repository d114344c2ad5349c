package core

import (
	"math"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Timing has the durations of a holder's leases. Invariant: 0 < Margin < TTL.
type Timing struct {
	TTL    time.Duration
	Margin time.Duration
	// RenewInterval shortens the time between renewals, unless it is 0.
	RenewInterval time.Duration
}

// end returns the earliest time at which the store may end what it has renewed, for an attempt that was
// sent at sent and the remaining time in its response.
func (t Timing) end(sent, remaining time.Duration) time.Duration { return sent + min(remaining, t.TTL) }

// countable returns how much of a grant's remaining time the holder can count on. The margin covers
// the clock drift of one TTL, so any time beyond that is reduced in the same proportion.
func (t Timing) countable(remaining time.Duration) time.Duration {
	excess := max(0, remaining-t.TTL)
	driftRate := float64(t.Margin) / float64(t.TTL)
	drift := time.Duration(math.Ceil(float64(excess) * driftRate))
	return remaining - drift
}

// deadline is when the holder of a lease with that end must stop (Margin).
func (t Timing) deadline(end time.Duration) time.Duration { return end - t.Margin }

// UntilHardDeadline returns the time until work that has not stopped must be ended by force: when its
// lease is lost, or halfway through the margin. The other half covers the act itself and the difference
// of the clocks' rates. untilDeadline may be negative.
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

// interval is the time between rounds of renewals: at most a third of the TTL, or half of the window if
// the margin leaves less.
func (t Timing) interval() time.Duration {
	longest := min(t.TTL/3, t.Window()/2)
	if t.RenewInterval == 0 {
		return longest
	}
	return min(t.RenewInterval, longest)
}

// maxInterval is the interval with the most jitter.
func (t Timing) maxInterval() time.Duration { return t.interval() + t.interval()/10 }

// pace returns a time that grows with the number of renewals in a request, to a whole interval for a full
// batch. It spaces the retries of large requests, which would otherwise amplify an overload.
func (t Timing) pace(size int) time.Duration {
	return t.maxInterval() * time.Duration(size) / lease.MaxBatchRenew
}

// overlap returns how long a request of size renewals can go without a response before another is sent
// alongside it. Waiting for the response would limit the tolerable latency to half of the window.
func (t Timing) overlap(size int) time.Duration { return max((t.maxInterval()+1)/2, t.pace(size)) }

// left returns the time available at now to save a lease. That is the time to its deadline, or
// after that to its expiry, since a renewal can still resume it. After expiry nothing is urgent, so
// it is a full window.
func (t Timing) left(end, now time.Duration) time.Duration {
	if left := t.deadline(end) - now; left > 0 {
		return left
	}
	if left := end - now; left > 0 {
		return left
	}
	return t.Window()
}

// release returns the timeout for releasing a lease at now: the time until it expires, but at least
// enough for one attempt, because the cluster clock is paused while there is no leader.
func (t Timing) release(end, now time.Duration) time.Duration {
	oneAttempt := min(t.Window()/3, maxRetryDelay)
	return max(end-now, oneAttempt)
}

// The limits of the delay before a retry.
const (
	MinRetryDelay = 20 * time.Millisecond
	maxRetryDelay = time.Second
)

// retryDelay is the time between a failed renewal and the next. Unlike a backoff, it shrinks as the
// deadline approaches.
func (t Timing) retryDelay(left time.Duration) time.Duration {
	delay := min(left/8, maxRetryDelay)
	shortest := min(MinRetryDelay, t.Window()/32) // a very short TTL needs faster retries
	return max(delay, shortest)
}

// retryAt returns when to retry a request of size renewals that has failed at now.
func (t Timing) retryAt(end, now time.Duration, size int) time.Duration {
	return now + t.retryDelay(max(t.left(end, now), t.pace(size)))
}

// Spread adds up to 10% of jitter to d in either direction, so that holders that started together
// drift apart. random returns a number from 0 to n-1.
func Spread(d time.Duration, random func(n int64) int64) time.Duration {
	jitter := d / 10
	return d - jitter + time.Duration(random(int64(2*jitter+1)))
}
