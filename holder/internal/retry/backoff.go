package retry

import (
	"context"
	"math"
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol"
)

const (
	// MinAttempt is the shortest attempt that is worth making.
	MinAttempt = 50 * time.Millisecond
	// initialDelay and maxDelay limit the backoff between a holder's calls, which any store needs. A client also
	// applies its [Budget].
	initialDelay = 5 * time.Millisecond
	maxDelay     = 500 * time.Millisecond
)

// Backoff is an exponential backoff with jitter. It is stateless: the caller counts the retries.
type Backoff struct {
	Initial, Max time.Duration
	// Multiplier is the growth per retry, at least 1.
	Multiplier float64
	// Jitter is the largest fraction by which a delay is randomly shortened, from 0 to 1. It keeps
	// clients that failed together from retrying together.
	Jitter float64
}

// Doubling returns a backoff that doubles from initial up to limit, with 50% jitter.
func Doubling(initial, limit time.Duration) Backoff {
	return Backoff{Initial: initial, Max: limit, Multiplier: 2, Jitter: 0.5}
}

// Delay returns the delay before retry n, counting from 0.
func (b Backoff) Delay(n int) time.Duration {
	ceiling := b.ceiling(n)
	return ceiling - time.Duration(rand.Float64()*b.Jitter*float64(ceiling))
}

// ceiling is Delay without jitter.
func (b Backoff) ceiling(n int) time.Duration {
	return time.Duration(min(float64(b.Max), float64(b.Initial)*math.Pow(b.Multiplier, float64(n))))
}

// Sleep waits for Delay(n). It returns false if ctx ends first.
func (b Backoff) Sleep(ctx context.Context, n int) bool { return wakeup.Sleep(ctx, b.Delay(n)) }

// callBackoff is the backoff for calls to the cluster. The usual outage is a change of leader, which takes 20
// to 300 ms. Delays that doubled could make the caller wait twice that long, so these grow by only 20%.
func callBackoff() Backoff {
	return Backoff{Initial: initialDelay, Max: maxDelay, Multiplier: 1.2, Jitter: 0.5}
}

// TimeLeft returns the time until the deadline of ctx: 0 after it, and the maximum without one.
func TimeLeft(ctx context.Context) time.Duration {
	if deadline, ok := ctx.Deadline(); ok {
		return max(0, time.Until(deadline))
	}
	return math.MaxInt64
}

// callDelay returns the delay before retry n of a call to the cluster, counting from 0.
//
// It leaves at least [MinAttempt] before the deadline of ctx for a last attempt. If there is less, it
// returns false: the outcome of an attempt without time for a response would be unknown.
func callDelay(ctx context.Context, n int) (time.Duration, bool) {
	left := TimeLeft(ctx) - MinAttempt
	return min(left, callBackoff().Delay(n)), left >= initialDelay
}

// Wait waits for [callDelay]. If there is no time for another attempt, it waits for the end of ctx.
// It returns false if ctx has ended.
func Wait(ctx context.Context, n int) bool {
	wait, ok := callDelay(ctx, n)
	if !ok {
		<-ctx.Done()
		return false
	}
	return wakeup.Sleep(ctx, wait)
}

// WaitForOwner waits before retry n of a request for a key that is moving between replicas. It returns false if
// ctx ends first. Its longest delay is half that of a call, because moves are routine, and each delay adds to
// the latency of a user's request.
func WaitForOwner(ctx context.Context, n int) bool {
	backoff := callBackoff()
	backoff.Max = maxDelay / 2
	return backoff.Sleep(ctx, n)
}

// Requested returns the retry delay that the server requested in err, plus up to 50% jitter, or 0.
func Requested(err error) time.Duration {
	d := protocol.RetryAfter(err)
	if d <= 0 {
		return 0
	}
	return d + rand.N(d/2+1)
}
