package retry

import (
	"context"
	"math/rand/v2"
	"time"
)

const (
	// MinTry is the shortest try that is worth making.
	MinTry = 50 * time.Millisecond
	// MaxPause is the longest pause between two tries of a call. The first quickTries pauses are
	// at most quickPause, since a leader whose process ends is replaced within tens of
	// milliseconds.
	MaxPause   = 500 * time.Millisecond
	firstPause = 5 * time.Millisecond
	quickPause = 10 * time.Millisecond
	quickTries = 6
)

// Pause waits before try n+1, and returns false if ctx ends first. It has jitter, so that
// clients that failed together do not return together.
//
// It leaves at least [MinTry] before the deadline of ctx for a last try. If there is less, it
// waits for the end of ctx: the outcome of a try without time for an answer would be unknown.
func Pause(ctx context.Context, n int) bool {
	wait := jitter(maxPauseFor(n))
	if deadline, ok := ctx.Deadline(); ok {
		switch left := time.Until(deadline) - MinTry; {
		case left < firstPause:
			<-ctx.Done()
			return false
		case left < wait:
			wait = left
		}
	}
	return Sleep(ctx, wait)
}

// maxPauseFor returns the longest pause before try n+1. After the quick tries it doubles each
// time.
func maxPauseFor(n int) time.Duration {
	if n < quickTries {
		return min(quickPause, firstPause<<n)
	}
	return min(MaxPause, quickPause<<min(n-quickTries+1, 10))
}

// Backoff returns the pause after so many failures. It doubles with each, up to limit, and has
// jitter.
func Backoff(failures int, limit time.Duration) time.Duration {
	return jitter(min(limit, firstPause<<min(failures, 10)))
}

// jitter returns a random duration between half of most and most.
func jitter(most time.Duration) time.Duration { return most/2 + rand.N(most/2) }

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
