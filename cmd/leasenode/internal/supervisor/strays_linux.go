package supervisor

import (
	"context"
	"os"
	"slices"
	"time"

	"golang.org/x/sys/unix"
)

// ReapStrays reaps orphans until ctx ends, if this is process 1 of a container. That process adopts unrelated
// orphans, such as those of health checks, which would otherwise remain as zombies.
//
// Children that this process has started have a waiter, which needs their exit status, and takes it immediately. So only
// a child that has been a zombie for a second is reaped here.
func ReapStrays(ctx context.Context) {
	if os.Getpid() != 1 {
		return
	}
	var zombies []int
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(time.Second):
		}
		for _, pid := range zombies {
			_, _ = unix.Wait4(pid, nil, unix.WNOHANG, nil) // fails if its waiter has reaped it
		}
		zombies = slices.DeleteFunc(children(), isRunning)
	}
}

// isRunning reports whether a child has not exited.
func isRunning(pid int) bool {
	var info unix.Siginfo
	err := unix.Waitid(unix.P_PID, pid, &info, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil)
	return err == nil && info.Signo == 0
}
