package polltest_test

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/leasenode/leasenode/internal/test/polltest"
)

// failureRecorder records a fatal failure without stopping the test.
type failureRecorder struct {
	testing.TB
	failure string
}

func (r *failureRecorder) Fatalf(format string, args ...any) {
	r.failure = fmt.Sprintf(format, args...)
}

func TestEventuallyFailsOnlyAfterTheTimeout(t *testing.T) {
	for holdsAfter, want := range map[time.Duration]string{
		0:                "",
		59 * time.Second: "",
		61 * time.Second: "not within 1m0s: a leader",
	} {
		synctest.Test(t, func(t *testing.T) {
			r, began := &failureRecorder{TB: t}, time.Now()
			polltest.Eventually(r, time.Minute, "a leader", func() bool { return time.Since(began) >= holdsAfter })
			if r.failure != want {
				t.Errorf("a condition that holds after %v: got failure %q, want %q", holdsAfter, r.failure, want)
			}
		})
	}
}
