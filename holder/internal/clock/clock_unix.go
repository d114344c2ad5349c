//go:build linux || darwin

package clock

import (
	"time"

	"golang.org/x/sys/unix"
)

// readClock reads a system clock. It returns false if the clock is unavailable.
func readClock(id int32) (time.Duration, bool) {
	var ts unix.Timespec
	if err := unix.ClockGettime(id, &ts); err != nil {
		return 0, false
	}
	return time.Duration(ts.Nano()), true
}
