package reporter

import "time"

// Now reads the monotonic clock that all processes on a machine share. Every reported
// timestamp must come from this clock:
//
//   - Linux, macOS and BSD: CLOCK_MONOTONIC.
//   - Windows: the time since boot, with a resolution of 16 ms or better.
//   - Elsewhere: the wall clock, which must not be set during a run.
func Now() time.Duration { return monotonic() }
