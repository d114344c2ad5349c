package clock

import (
	"time"
	"unsafe"

	"golang.org/x/sys/unix"
)

// sinceBoot returns the time since boot, and whether it could be read. It includes suspend, so a replica that
// sleeps through its lease wakes up fenced. CLOCK_BOOTTIME requires Linux 2.6.39.
func sinceBoot() (time.Duration, bool) {
	// Every check of a lease reads this clock, so it must be cheap. Unlike unix.ClockGettime, RawSyscall does
	// not notify Go's scheduler, which is safe because the call cannot block.
	var ts unix.Timespec
	_, _, errno := unix.RawSyscall(unix.SYS_CLOCK_GETTIME, unix.CLOCK_BOOTTIME, uintptr(unsafe.Pointer(&ts)), 0)
	return time.Duration(ts.Nano()), errno == 0
}
