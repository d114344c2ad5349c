package fsm

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/test/bubble"
)

func TestScanIsPacedByTheRenewalRate(t *testing.T) {
	const slice = 5 * time.Millisecond
	// Keyed by the number of renewals in the first slice: 15 is 3,000 per second.
	for renewals, want := range map[int]time.Duration{0: 0, 14: 0, 16: slice, 61: 4 * slice, 10_000: 12 * slice} {
		bubble.Test(t, func(t *testing.T) {
			f := &FSM{}
			f.renewed.Add(1_000_000) // renewals before the scan do not count
			pace := f.newPacer()
			for range renewals {
				f.renewed.Add(1)
			}
			// The scan works for a whole slice before each delay.
			for i, want := range []time.Duration{0, want, 0} {
				time.Sleep(slice / 2)
				startTime := time.Now()
				pace()
				if got := time.Since(startTime); got != want {
					t.Errorf("%d renewals, step %d: slept for %v, want %v", renewals, i, got, want)
				}
			}
		})
	}
}
