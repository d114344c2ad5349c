//go:build unix

package main

import (
	"errors"
	"os/exec"
	"syscall"

	"github.com/leasenode/leasenode/internal/base/proccluster"
)

func shellArgs(command string) []string { return []string{"/bin/sh", "-c", command} }

// ownGroup puts cmd in its own process group, so that terminal signals reach only the harness, and
// cmd's children can be signaled with it.
func ownGroup(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

func terminateGroup(cmd *exec.Cmd) error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
func killGroup(cmd *exec.Cmd) error      { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }

func pauseTree(cmd *exec.Cmd) error  { return signalTree(cmd, syscall.SIGSTOP) }
func resumeTree(cmd *exec.Cmd) error { return signalTree(cmd, syscall.SIGCONT) }
func killTree(cmd *exec.Cmd) error   { return signalTree(cmd, syscall.SIGKILL) }

// signalTree signals the process groups of cmd and of all its descendants, as a fault of their machine would. A
// supervisor such as "leasenode lock" puts its children in other groups.
func signalTree(cmd *exec.Cmd, signal syscall.Signal) error {
	all, _ := proccluster.Tree(cmd.Process)
	var errs []error
	for _, p := range all {
		group, err := syscall.Getpgid(p.Pid)
		if err == nil {
			err = syscall.Kill(-group, signal)
		}
		if !errors.Is(err, syscall.ESRCH) { // it may have exited
			errs = append(errs, err)
		}
	}
	return errors.Join(errs...)
}
