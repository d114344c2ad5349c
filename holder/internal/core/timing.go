package core

import (
	"math"
	"time"

	"github.com/leasenode/leasenode/lease"
)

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
func (t Timing) end(sent, remaining time.Duration) time.Duration { return sent + min(remaining, t.TTL) }

// countable returns how much of a grant's remaining time the holder can count on. A grant can be longer than the TTL,
// but the margin covers the clock drift of only one TTL. So any time beyond the TTL is reduced in the same proportion,
// here by a fifth: of a grant of 30 s, the 20 s beyond the TTL lose 4 s, which leaves 26 s.
func (t Timing) countable(remaining time.Duration) time.Duration {
	excess := max(0, remaining-t.TTL)
	driftRate := float64(t.Margin) / float64(t.TTL)
	drift := time.Duration(math.Ceil(float64(excess) * driftRate))
	return remaining - drift
}

// deadline is when the holder of a lease with that end must stop.
func (t Timing) deadline(end time.Duration) time.Duration { return end - t.Margin }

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

// interval is the time between rounds of renewals: at most a third of the TTL, or half of the window if
// the margin leaves less.
func (t Timing) interval() time.Duration {
	longest := min(t.TTL/3, t.Window()/2)
	if t.RenewInterval == 0 {
		return longest
	}
	return min(t.RenewInterval, longest)
}

// maxInterval is the longest interval that [Spread] can produce: about 3.7 s.
func (t Timing) maxInterval() time.Duration { return t.interval() + t.interval()/10 }

// pace slows down the repetition of large requests, which would amplify an overload. It returns 3.7 ms for each renewal
// in the request, or all of maxInterval() for a full batch of 1,000. overlap() waits at least that long, and retryAt()
// acts as if at least that much time were left.
func (t Timing) pace(batchSize int) time.Duration {
	return t.maxInterval() * time.Duration(batchSize) / lease.MaxBatchRenew
}

// overlap returns how long a request can go without a response before another is sent alongside it: half of
// maxInterval, or longer for a large batch.
//
// If renewals did not overlap, two round trips would have to fit into the window. With a latency of 5 s, a
// renewal sent at 0 s returns at 5 s, and the next would return at 10 s, after the deadline of 8 s.
func (t Timing) overlap(batchSize int) time.Duration {
	halfRoundedUp := (t.maxInterval() + 1) / 2
	return max(halfRoundedUp, t.pace(batchSize))
}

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

// releaseTimeout returns how long to try to release a lease: until its end. One attempt is worthwhile even
// after that, because the cluster clock pauses while there is no leader, so the store may still have the lease.
func (t Timing) releaseTimeout(end, now time.Duration) time.Duration {
	oneAttempt := min(t.Window()/3, maxRetryDelay)
	return max(end-now, oneAttempt)
}

// The limits of the delay before a retry.
const (
	MinRetryDelay = 20 * time.Millisecond
	maxRetryDelay = time.Second
)

// retryDelay is the time between a failed renewal and the next: an eighth of the time left. Unlike a backoff,
// it shrinks as the deadline approaches, from 500 ms with 4 s left to 50 ms with 400 ms left.
func (t Timing) retryDelay(left time.Duration) time.Duration {
	delay := min(left/8, maxRetryDelay)
	shortest := min(MinRetryDelay, t.Window()/32) // a very short TTL needs faster retries
	return max(delay, shortest)
}

// retryAt returns when to retry a request of batchSize renewals that has failed at now.
func (t Timing) retryAt(end, now time.Duration, batchSize int) time.Duration {
	return now + t.retryDelay(max(t.left(end, now), t.pace(batchSize)))
}

// Spread adds up to 10% of jitter to d in either direction, so that holders that started together
// drift apart. random returns a number from 0 to n-1.
func Spread(d time.Duration, random func(n int64) int64) time.Duration {
	jitter := d / 10
	return d - jitter + time.Duration(random(int64(2*jitter+1)))
}
