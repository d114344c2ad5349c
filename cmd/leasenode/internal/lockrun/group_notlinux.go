//go:build unix && !linux

package lockrun

import (
	"os"
	"syscall"
)

// adoptOrphans does nothing: here, orphans become children of the first process.
func adoptOrphans() {}

// commandAttributes put the command in a process group of its own.
func commandAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// killChildren does nothing: a process that has left the process group cannot be found.
func killChildren() {}

// isGroupGone reports whether a process group is empty, or has only zombies, which cannot
// be signalled.
func isGroupGone(group int) bool { return syscall.Kill(-group, 0) != nil }

func thisProgram() (string, error) { return os.Executable() }
