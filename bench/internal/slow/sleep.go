package slow

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// sleep waits for d, or until ctx is done, more precisely than a Go timer alone.
//
// An idle Go process waits for its timers in epoll_wait, which rounds up to a whole millisecond. So sleep also sets a
// timerfd for the same time. Nothing reads the timerfd: it only interrupts epoll_wait, and the runtime then notices
// that the Go timer is due. If the timerfd fails, sleep is only less precise, which [Probe] shows.
func sleep(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	if fd, err := unix.TimerfdCreate(unix.CLOCK_MONOTONIC, unix.TFD_NONBLOCK|unix.TFD_CLOEXEC); err == nil {
		_ = unix.TimerfdSettime(fd, 0, &unix.ItimerSpec{Value: unix.NsecToTimespec(d.Nanoseconds())}, nil)
		alarm := os.NewFile(uintptr(fd), "timerfd") // registers it with the poller
		defer func() { _ = alarm.Close() }()
	}
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
}
