package retry

import (
	"testing"
	"time"
)

// The pauses are short while a leader that died is being replaced, and grow from then on:
// clients must not press a cluster that has no leader.
func TestPausesAreShortFirstAndGrow(t *testing.T) {
	var elapsed time.Duration
	for n := 0; maxPauseFor(n) < MaxPause; n++ {
		pause := maxPauseFor(n)
		if elapsed > 3*time.Second || pause > firstPause+elapsed/4 {
			t.Fatalf("a pause of %v after %v", pause, elapsed)
		}
		elapsed += pause
	}
	for n := range 1000 {
		if got := maxPauseFor(n); got <= 0 || got > MaxPause {
			t.Errorf("before try %d: %v", n+2, got)
		}
	}
}
