package clock

import (
	"time"

	"golang.org/x/sys/windows"
)

// sinceBoot includes sleep. Its resolution is 10 to 16 ms, which the margin must cover.
func sinceBoot() (time.Duration, bool) { return windows.DurationSinceBoot(), true }
