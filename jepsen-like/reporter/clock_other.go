//go:build !linux && !darwin && !freebsd && !netbsd && !openbsd && !dragonfly && !windows

package reporter

import "time"

func monotonic() time.Duration { return time.Duration(time.Now().UnixNano()) }
