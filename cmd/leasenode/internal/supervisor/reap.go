//go:build unix

package supervisor

import (
	"syscall"
	"time"
)

// anyChild is the process ID with which Wait4 waits for any child.
const anyChild = -1

// killAll kills the command's process group and all children of this process, and waits until they are gone. It
// reports whether there were children.
//
// "leasenode lock" runs the command through a child process, the guard, and calls killAll if that dies. On Linux,
// it then adopts the guard's children. Killing those makes it adopt their children in turn, hence the loop. group
// is 0 if the guard died before reporting it. The command may still be running in that case, and is found as a
// child.
func killAll(group int) (hadChildren bool) {
	for {
		if group != 0 {
			_ = syscall.Kill(-group, syscall.SIGKILL) // a negative ID names a process group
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
		pid, err := syscall.Wait4(anyChild, nil, syscall.WNOHANG, nil)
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
