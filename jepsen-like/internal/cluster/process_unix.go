//go:build unix

package cluster

import (
	"errors"
	"syscall"
)

const canPause = true

// Stop pauses the process.
func (p PID) Stop() error { return syscall.Kill(int(p), syscall.SIGSTOP) }

// Continue resumes the process.
func (p PID) Continue() error { return syscall.Kill(int(p), syscall.SIGCONT) }

func noSpace(err error) bool { return errors.Is(err, syscall.ENOSPC) }
