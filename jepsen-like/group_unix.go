//go:build unix

package main

import (
	"errors"
	"os"
	"os/exec"
	"syscall"

	"github.com/leasenode/leasenode/internal/base/proccluster"
)

func shellArgs(command string) []string { return []string{"/bin/sh", "-c", command} }

// ownGroup puts cmd in its own process group, so that terminal signals reach only the harness, and
// cmd's children can be signaled with it.
func ownGroup(cmd *exec.Cmd) { cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} }

func terminateGroup(cmd *exec.Cmd) error { return syscall.Kill(-cmd.Process.Pid, syscall.SIGTERM) }

// startGuarded starts cmd, and kills its process group when the harness exits, for any reason, or calls kill.
//
// A workload does not watch its parent as a node does, so a shell does it, whose input ends with the harness. This
// guard has its own group, which neither Ctrl-C nor a fault reaches. The new process tells it which group to kill, and
// only then executes cmd: the harness could die before it has done so.
func startGuarded(cmd *exec.Cmd) (kill func(), err error) {
	input, pipe, err := os.Pipe()
	if err != nil {
		return nil, err
	}
	defer input.Close()
	guard := exec.Command("/bin/sh", "-c", `read -r group && { read -r end; kill -s KILL -- "-$group"; }`)
	guard.Stdin = input
	ownGroup(guard)
	if err := guard.Start(); err != nil {
		return nil, errors.Join(err, pipe.Close())
	}
	kill = func() {
		_ = pipe.Close()
		_ = guard.Wait() // it fails if the group is already empty
	}

	cmd.Path = guard.Path
	cmd.Args = append(shellArgs(`echo $$ >&3 && exec "$0" "$@" 3>&-`), cmd.Args...)
	cmd.ExtraFiles = []*os.File{pipe}
	if err := cmd.Start(); err != nil {
		kill()
		return nil, err
	}
	return kill, nil
}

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
