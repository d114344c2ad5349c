package proccluster

import "syscall"

const termination = syscall.SIGTERM

// attributes gives the child its own process group, and makes the kernel kill it if the parent
// dies.
func attributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true, Pdeathsig: syscall.SIGKILL}
}
