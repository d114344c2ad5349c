//go:build unix

package lockrun

import (
	"syscall"
	"time"
)

// killAll kills a process group and all children of this process. It returns when none of them
// is left, and reports whether there were children. Lock calls it when its guard was killed.
//
// The group is 0 if the guard has not reported it. The command may run all the same: the guard
// learns the group only by starting it.
func killAll(group int) (hadChildren bool) {
	for ; ; time.Sleep(killPause) {
		if group != 0 {
			_ = syscall.Kill(-group, syscall.SIGKILL)
		}
		killChildren()
		var err error
		for pid := 1; pid > 0 && err == nil; { // until no child has ended, or none is left
			pid, err = syscall.Wait4(-1, nil, syscall.WNOHANG, nil)
			hadChildren = hadChildren || err == nil
		}
		if err == syscall.ECHILD && (group == 0 || isGroupGone(group)) {
			return hadChildren
		}
	}
}
