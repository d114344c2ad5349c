//go:build !linux && !darwin && !windows

package clock

import "time"

// sinceBoot is unsupported here. The fallback is Go's monotonic clock, which may stop during
// suspend.
func sinceBoot() (time.Duration, bool) { return 0, false }
