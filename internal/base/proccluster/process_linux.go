package proccluster

import "syscall"

const termination = syscall.SIGTERM

// attributes put the process in a group of its own. The kernel kills it if this process is
// killed.
func attributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
