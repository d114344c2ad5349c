package holder_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/holder"
)

// Unlike Go's monotonic clock, CLOCK_BOOTTIME advances during suspend.
func TestClockIsBootTime(t *testing.T) {
	clock := holder.NewClock()
	for range 1000 {
		before := bootTime(t)
		reading := clock.Monotonic()
		if after := bootTime(t); reading < before || reading > after {
			t.Fatalf("Monotonic() = %v, want between %v and %v", reading, before, after)
		}
	}
	if d := time.Since(clock.Wall()); d < 0 || d > time.Minute {
		t.Errorf("the wall clock is %v off", d)
	}
}

func bootTime(t *testing.T) time.Duration {
	t.Helper()
	var ts unix.Timespec
	require.NoError(t, unix.ClockGettime(unix.CLOCK_BOOTTIME, &ts))
	return time.Duration(ts.Nano())
}
