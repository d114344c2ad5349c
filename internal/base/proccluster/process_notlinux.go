//go:build unix && !linux

package proccluster

import "syscall"

const termination = syscall.SIGTERM

// attributes gives the child its own process group.
func attributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true}
}
