//go:build unix && !linux

package proccluster

import "syscall"

const termination = syscall.SIGTERM

// attributes put the process in a group of its own.
func attributes() *syscall.SysProcAttr {
	return &syscall.SysProcAttr{Setpgid: true}
}
