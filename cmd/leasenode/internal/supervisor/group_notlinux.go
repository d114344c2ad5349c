//go:build unix && !linux

package supervisor

import (
	"os"
	"syscall"
)

// adoptOrphans does nothing: on this platform, init adopts orphans.
func adoptOrphans() {}

// commandAttributes gives the command its own process group.
func commandAttributes() *syscall.SysProcAttr { return &syscall.SysProcAttr{Setpgid: true} }

// groupKiller does nothing: only Linux lets a pipe send SIGKILL.
type groupKiller struct{}

func newGroupKiller() (groupKiller, error) { return groupKiller{}, nil }

func (groupKiller) arm(int) {}

// orphans returns the process group of an exited command, as an argument for kill.
func orphans(group int) []int { return []int{-group} }

// children returns nothing: a process that has left the process group cannot be found.
func children() []int { return nil }

// isGroupGone reports whether a process group is empty or has only zombies, which cannot be
// signaled.
func isGroupGone(group int) bool { return syscall.Kill(-group, 0) != nil }

func executable() (string, error) { return os.Executable() }
