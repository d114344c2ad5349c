//go:build unix

package cluster

import (
	"errors"
	"syscall"
)

const canPause = true

// Stop has the process stand still.
func (p PID) Stop() error { return syscall.Kill(int(p), syscall.SIGSTOP) }

// Continue lets the process go on.
func (p PID) Continue() error { return syscall.Kill(int(p), syscall.SIGCONT) }

func noSpace(err error) bool { return errors.Is(err, syscall.ENOSPC) }
