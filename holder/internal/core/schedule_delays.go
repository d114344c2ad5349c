package core

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file computes when renewals are sent and retried, which affects only availability. The examples use a TTL of
// 10 s and a margin of 2 s. Counting from a lease's last successful renewal:
//
//	 8 s  its "deadline": the holder fences it. The time up to here, TTL - margin, is the "window".
//	10 s  its "end": the store may let it expire.

// interval is the time between periodic renewals: 3.3 s, unless RenewInterval is shorter.
func (t Timing) interval() time.Duration {
	longest := min(t.TTL/3, t.Window()/2)
	if t.RenewInterval == 0 {
		return longest
	}
	return min(t.RenewInterval, longest)
}

// maxInterval is the longest interval that [Spread] can produce: about 3.7 s.
func (t Timing) maxInterval() time.Duration { return t.interval() + t.interval()/10 }

// batchShare returns a delay that is proportional to the size of a request: from 3.7 ms for one renewal, to
// maxInterval for a full batch of 1,000. overlap and retryAt use it to repeat large requests less often, because those
// would amplify an overload.
func (t Timing) batchShare(batchSize int) time.Duration {
	return t.maxInterval() * time.Duration(batchSize) / lease.MaxBatchRenew
}

// overlap returns how long a request can go without a response before another is sent alongside it: half of
// maxInterval, or longer for a large batch.
//
// If renewals did not overlap, two round trips would have to fit into the window. With a latency of 5 s, a
// renewal sent at 0 s returns at 5 s, and the next would return at 10 s, after the deadline of 8 s.
func (t Timing) overlap(batchSize int) time.Duration {
	halfRoundedUp := (t.maxInterval() + 1) / 2
	return max(halfRoundedUp, t.batchShare(batchSize))
}

// timeToSave returns how much time is left to save a lease whose renewal has failed. The less there is, the sooner the
// renewal is retried.
func (t Timing) timeToSave(end, now instant) time.Duration {
	switch {
	case now < t.deadline(end): // in time to prevent the fence
		return t.deadline(end) - now
	case now < end: // in time to resume the lease
		return end - now
	default: // it has probably expired, so nothing is urgent
		return t.Window()
	}
}

// releaseTimeout returns how long to try to release a lease: until its end. One attempt is worthwhile even
// after that, because the cluster clock pauses while there is no leader, so the store may still have the lease.
func (t Timing) releaseTimeout(end, now instant) time.Duration {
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
func (t Timing) retryAt(end, now instant, batchSize int) instant {
	delay := t.retryDelay(t.timeToSave(end, now))
	minDelayForBatch := t.retryDelay(t.batchShare(batchSize)) // about 460 ms for a full batch
	return now + max(delay, minDelayForBatch)
}

// Spread adds up to 10% of jitter to d in either direction, so that holders that started together
// drift apart. random returns a number from 0 to n-1.
func Spread(d time.Duration, random func(n int64) int64) time.Duration {
	jitter := d / 10
	return d - jitter + time.Duration(random(int64(2*jitter+1)))
}
