// Package wakeup wakes a goroutine that waits on a channel. It imports only the standard library.
package wakeup

import "time"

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
