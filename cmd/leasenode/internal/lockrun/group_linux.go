package lockrun

import (
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// adoptOrphans makes this process the parent of descendants whose own parent has ended. So
// it can wait for all that the command starts, including what leaves the process group.
func adoptOrphans() {
	// Linux has it since 3.4. Before that, only the process group is covered.
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
}

// commandAttributes put the command in a process group of its own. The kernel kills the
// command if the guard is killed.
func commandAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// killChildren kills the children of this process. Their children become its own.
func killChildren() {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return // only the process group is covered then
	}
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		// Only a child can be waited for, and its process id is not used again before that.
		if unix.Waitid(unix.P_PID, pid, nil, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) == nil {
			_ = syscall.Kill(pid, syscall.SIGKILL)
		}
	}
}

// isGroupGone reports whether a process group is empty.
func isGroupGone(group int) bool { return syscall.Kill(-group, 0) == syscall.ESRCH }

// thisProgram returns a path of this program that is valid even if its file was replaced or
// removed.
func thisProgram() (string, error) { return "/proc/self/exe", nil }
