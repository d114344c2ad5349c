package clock

import (
	"time"

	"golang.org/x/sys/unix"
)

// sinceBoot includes suspend, so a replica that sleeps through its lease wakes up fenced.
// CLOCK_BOOTTIME requires Linux 2.6.39.
func sinceBoot() (time.Duration, bool) { return readClock(unix.CLOCK_BOOTTIME) }
