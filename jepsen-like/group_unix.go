//go:build unix

package main

import (
	"os/exec"
	"syscall"
)

// ownGroup puts cmd in its own process group, so that terminal signals reach only the harness, and
// cmd's children can be signaled with it.
func ownGroup(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

func pauseGroup(cmd *exec.Cmd) error     { return syscall.Kill(-cmd.Process.Pid, syscall.SIGSTOP) }
func resumeGroup(cmd *exec.Cmd) error    { return syscall.Kill(-cmd.Process.Pid, syscall.SIGCONT) }
func terminateGroup(cmd *exec.Cmd) error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }
func killAll(cmd *exec.Cmd) error        { return syscall.Kill(-cmd.Process.Pid, syscall.SIGKILL) }
