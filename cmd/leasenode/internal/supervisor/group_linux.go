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

// groupKiller makes the kernel kill a process group when this process ends, even by SIGKILL. Pdeathsig reaches only
// one process, and not the current step of a script.
//
// It is a pipe that stays open until the exit. When one end closes, the kernel signals the owner of the other, which
// can be a group. Both ends are armed, because an exit may close either first.
type groupKiller [2]int

func newGroupKiller() (groupKiller, error) {
	var k groupKiller
	err := unix.Pipe2(k[:], unix.O_CLOEXEC)
	return k, os.NewSyscallError("pipe2", err)
}

// arm names the group. The kernel remembers the group itself, and so spares a later one with the same ID.
func (k groupKiller) arm(group int) {
	for _, end := range k {
		// These fail only for a group that is gone, or in a sandbox without them, where lock still covers the guard.
		_, _ = unix.FcntlInt(uintptr(end), unix.F_SETSIG, int(unix.SIGKILL))
		_, _ = unix.FcntlInt(uintptr(end), unix.F_SETOWN, -group)
		_, _ = unix.FcntlInt(uintptr(end), unix.F_SETFL, unix.O_ASYNC)
	}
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
