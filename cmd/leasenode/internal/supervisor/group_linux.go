package supervisor

import (
	"os"
	"strconv"
	"syscall"

	"golang.org/x/sys/unix"
)

// adoptOrphans makes this process a "subreaper": a descendant whose parent exits becomes a child of this process,
// instead of init. So it can find and wait for all descendants, even those that leave the process group.
func adoptOrphans() {
	// Requires Linux 3.4. On older kernels, only the process group is covered.
	_ = unix.Prctl(unix.PR_SET_CHILD_SUBREAPER, 1, 0, 0, 0)
}

// commandAttributes gives the command its own process group, and makes the kernel kill it if the
// guard dies.
func commandAttributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}

// orphans returns the IDs of the processes that an exited command has left behind, which this process has adopted.
// The parameter, the command's process group, is needed only on other platforms.
func orphans(int) []int { return children() }

// children returns the children of this process.
func children() (pids []int) {
	entries, err := os.ReadDir("/proc")
	if err != nil {
		return nil // only the process group is covered then
	}
	for _, entry := range entries {
		pid, err := strconv.Atoi(entry.Name())
		if err != nil {
			continue
		}
		// Waitid succeeds only for a child. With these flags, it neither blocks nor reaps the child, so the ID
		// stays valid.
		if unix.Waitid(unix.P_PID, pid, nil, unix.WEXITED|unix.WNOHANG|unix.WNOWAIT, nil) == nil {
			pids = append(pids, pid)
		}
	}
	return pids
}

// isGroupGone reports whether a process group is empty.
func isGroupGone(group int) bool { return syscall.Kill(-group, 0) == syscall.ESRCH }

// executable returns a path to this binary that remains valid if its file is replaced or removed.
func executable() (string, error) { return "/proc/self/exe", nil }
