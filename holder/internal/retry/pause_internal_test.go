package retry

import (
	"testing"
	"time"
)

// The pauses are short while a leader that died is being replaced, and grow from then on:
// clients must not press a cluster that has no leader.
func TestPausesAreShortFirstAndGrow(t *testing.T) {
	for n, want := range []time.Duration{5, 10, 10, 10, 10, 10, 20, 40, 80, 160, 320, 500, 500} {
		if got := maxPauseFor(n); got != want*time.Millisecond {
			t.Errorf("before try %d: %v, want %v ms", n+2, got, int64(want))
		}
	}
	for n := range 1000 {
		if got := maxPauseFor(n); got <= 0 || got > MaxPause {
			t.Errorf("before try %d: %v", n+2, got)
		}
	}
}
