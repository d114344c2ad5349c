// Package wakeup waits on channels and timers, and wakes those who wait. It imports only the standard library.
package wakeup

import (
	"context"
	"time"
)

// Await waits to receive from c. It returns false if ctx has ended, even if c was ready too, so a loop that it
// controls does not run again after that.
func Await[T any](ctx context.Context, c <-chan T) bool {
	select {
	case <-c:
		return ctx.Err() == nil
	case <-ctx.Done():
		return false
	}
}

// Sleep waits for d. Like [Await], it returns false if ctx has ended.
func Sleep(ctx context.Context, d time.Duration) bool { return Await(ctx, time.After(d)) }

// Signal wakes the receiver of c, which must have capacity one. It never blocks; pending signals
// are coalesced.
func Signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// Next returns the channel that a periodic loop waits on; see [Delay].
func Next(interval time.Duration) <-chan time.Time { return time.After(Delay(time.Now(), interval)) }

// Delay returns the time from now to the next multiple of interval. Waking an idle process costs far
// more than a typical poll, so periodic loops share their wake-ups.
//
// The wall clock sets only the phase: the delay is always 0.1 to 1.1 intervals. The minimum keeps a loop
// that woke slightly early from running twice.
//
// For example, with an interval of 100 ms, the delay is 70 ms at the time 130 ms, and 101 ms at the time 199
// ms.
func Delay(now time.Time, interval time.Duration) time.Duration {
	earliest := now.Add(interval / 10)
	next := earliest.Truncate(interval).Add(interval)
	return next.Sub(now)
}
