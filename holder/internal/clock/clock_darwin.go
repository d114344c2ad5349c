package clock

import (
	"time"

	"golang.org/x/sys/unix"
)

// sinceBoot includes sleep. On macOS, CLOCK_MONOTONIC does, unlike the clock that Go uses.
func sinceBoot() (time.Duration, bool) {
	var ts unix.Timespec
	err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts)
	return time.Duration(ts.Nano()), err == nil
}
