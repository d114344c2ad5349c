//go:build linux || darwin || freebsd || netbsd || openbsd || dragonfly

package reporter

import (
	"time"

	"golang.org/x/sys/unix"
)

func monotonic() time.Duration {
	var ts unix.Timespec
	if err := unix.ClockGettime(unix.CLOCK_MONOTONIC, &ts); err != nil {
		panic("read CLOCK_MONOTONIC: " + err.Error()) // required by POSIX
	}
	return time.Duration(ts.Nano())
}
