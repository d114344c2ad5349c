package retry

import (
	"testing"
	"time"
)

// Delays are short during a normal election, and then grow to spare a cluster that has no leader.
func TestCallBackoffGrowsSlowly(t *testing.T) {
	var elapsed time.Duration
	for n := 0; callBackoff().ceiling(n) < maxDelay; n++ {
		delay := callBackoff().ceiling(n)
		if elapsed > 3*time.Second || delay > initialDelay+elapsed/4 {
			t.Fatalf("delay = %v after %v, want at most initialDelay plus a quarter of that, and maxDelay within 3s", delay, elapsed)
		}
		elapsed += delay
	}
	for n := range 1000 {
		if got := callBackoff().ceiling(n); got <= 0 || got > maxDelay {
			t.Errorf("delay before attempt %d = %v, want positive and at most maxDelay", n+2, got)
		}
	}
}

func TestDoublingHasJitterWithinItsLimits(t *testing.T) {
	b := Doubling(time.Second, time.Minute)
	for n, ceiling := range map[int]time.Duration{0: time.Second, 3: 8 * time.Second, 6: time.Minute, 1 << 30: time.Minute} {
		lowest := b.Delay(n)
		highest := b.Delay(n)
		for range 1000 {
			d := b.Delay(n)
			lowest, highest = min(lowest, d), max(highest, d)
		}
		if lowest < ceiling/2 || highest > ceiling || highest-lowest < ceiling/4 {
			t.Errorf("retry %d: delays from %v to %v, want a spread over %v to %v", n, lowest, highest, ceiling/2, ceiling)
		}
	}
}
