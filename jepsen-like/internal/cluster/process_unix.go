//go:build unix

package cluster

import (
	"syscall"
)

// CanPause reports whether this platform can pause processes.
const CanPause = true

// Stop pauses the process.
func (p PID) Stop() error { return syscall.Kill(int(p), syscall.SIGSTOP) }

// Continue resumes the process.
func (p PID) Continue() error { return syscall.Kill(int(p), syscall.SIGCONT) }
