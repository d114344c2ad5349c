package slow

import (
	"context"
	"os"
	"time"

	"golang.org/x/sys/unix"
)

// sleep waits for d, or until ctx is done. An idle Go process rounds its timers up to a millisecond,
// the resolution of epoll_wait, so a timerfd wakes the poller when the timer is due. If that fails,
// sleep is only less precise, which [Probe] shows.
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
