package clock

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// sinceBoot includes suspend, so a replica that sleeps through its lease wakes up fenced.
// CLOCK_BOOTTIME requires Linux 2.6.39.
func sinceBoot() (time.Duration, bool) {
	// The call cannot block, so it skips the scheduler, unlike unix.ClockGettime. Every check pays for it.
	var ts unix.Timespec
	_, _, errno := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&ts)), 0)
	return time.Duration(ts.Nano()), errno == 0
}
