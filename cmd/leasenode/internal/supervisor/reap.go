//go:build unix

package supervisor

import (
	"syscall"
	"time"
)

// killAll kills a process group and all children of this process, waits until they are gone, and
// reports whether there were children. Lock calls it if the guard dies.
//
// group is 0 if the guard never reported it. The command may still be running in that case.
func killAll(group int) (hadChildren bool) {
	for {
		if group != 0 {
			_ = syscall.Kill(-group, syscall.SIGKILL)
		}
		killChildren()

		found, noneLeft := reapExited()
		if found {
			hadChildren = true
		}
		if noneLeft && (group == 0 || isGroupGone(group)) {
			return hadChildren
		}
		time.Sleep(killInterval)
	}
}

// reapExited reaps the children that have exited, without waiting for the others. It reports whether
// it found any child, running or not, and whether none is left.
func reapExited() (found, noneLeft bool) {
	for {
		pid, err := syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
		if err != nil {
			return found, err == syscall.ECHILD
		}
		found = true
		if pid <= 0 { // the others are still running
			return found, false
		}
	}
}

// killChildren kills the children of this process, which then adopts their children.
func killChildren() {
	for _, pid := range children() {
		_ = syscall.Kill(pid, syscall.SIGKILL)
	}
}

// reapStrays reaps the orphans that lock adopts as process 1 of a container, such as those of
// health checks. The guard reaps those of the command.
func reapStrays(guard int) {
	if syscall.Getpid() != 1 {
		return
	}
	for _, pid := range children() {
		if pid != guard {
			_, _ = syscall.Wait4(pid, nil, syscall.WNOHANG, nil)
		}
	}
}
