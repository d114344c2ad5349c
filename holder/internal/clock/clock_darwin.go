package clock

import (
	"time"

	"golang.org/x/sys/unix"
)

// sinceBoot includes sleep. On macOS, CLOCK_MONOTONIC does, unlike the clock that Go uses.
func sinceBoot() (time.Duration, bool) { return readClock(unix.CLOCK_MONOTONIC) }
