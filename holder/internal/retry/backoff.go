package retry

import (
	"context"
	"math"
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/lease"
)

const (
	// MinAttempt is the shortest attempt that is worth making.
	MinAttempt = 50 * time.Millisecond
	// MaxPause is the longest pause between two attempts of a call. Pauses grow slowly, so that
	// they add only a fraction to an outage: a leader is replaced within 20 to 300 ms.
	MaxPause    = 500 * time.Millisecond
	firstPause  = 5 * time.Millisecond
	pauseGrowth = 1.2
)

// Bulk reports whether a request for that many leases is so expensive that duplicates and quick
// retries could overload a cluster.
func Bulk(leases int) bool { return leases > 100 }

// TimeLeft returns the time until the deadline of ctx: 0 after it, and the maximum without one.
func TimeLeft(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return max(0, time.Until(deadline))
	}
	return math.MaxInt64
}

// NextPause returns the pause before attempt n+1. It has jitter, so that clients that failed
// together do not return together.
//
// It leaves at least [MinAttempt] before the deadline of ctx for a last attempt. If there is less, it
// returns false: the outcome of an attempt without time for a response would be unknown.
func NextPause(ctx context.Context, n int) (time.Duration, bool) {
	left := TimeLeft(ctx) - MinAttempt
	return min(left, jitter(maxPauseFor(n))), left >= firstPause
}

// Pause waits for [NextPause]. If there is no time for another attempt, it waits for the end of ctx.
// It returns false if ctx has ended.
func Pause(ctx context.Context, n int) bool {
	wait, ok := NextPause(ctx, n)
	if !ok {
		<-ctx.Done()
	}
	return ok && Sleep(ctx, wait)
}

// maxPauseFor returns the longest pause before attempt n+1.
func maxPauseFor(n int) time.Duration {
	return time.Duration(min(float64(MaxPause), float64(firstPause)*math.Pow(pauseGrowth, float64(n))))
}

// Backoff returns the pause after so many failures. It doubles with each, up to limit, and has
// jitter.
func Backoff(failures int, limit time.Duration) time.Duration {
	return jitter(min(limit, firstPause<<min(failures, 10)))
}

// jitter returns a random duration between half of most and most.
func jitter(most time.Duration) time.Duration { return most/2 + rand.N(most/2) }

// Requested returns the retry delay that the server requested in err, plus up to 50% jitter, or 0.
func Requested(err error) time.Duration {
	d := lease.RetryAfter(err)
	if d <= 0 {
		return 0
	}
	return d + rand.N(d/2+1)
}

// Sleep returns true after d, or false if ctx ends first.
func Sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
		return true
	case <-ctx.Done():
		return false
	}
}
