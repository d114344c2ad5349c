//go:build unix

package supervisor

import (
	"syscall"
)

// processTree tracks the user's command, and the processes that it starts. It belongs to the guard, the helper process
// through which "leasenode lock" runs the command. Processes that outlive the command are its orphans.
type processTree struct {
	state    treeState
	group    int       // the command's process ID and process group; 0 before its start
	exitCode int       // the command's exit code, or the negated signal that killed it
	shutdown *shutdown // nil unless the command was told to stop
	// statuses delivers each exit or stop of a child of the guard. It is nil before watch, and when no child is left.
	statuses chan childStatus
}

type treeState int

const (
	notStarted treeState = iota
	commandRunning
	commandExited // its process group may still have members
	groupGone     // the group was seen empty; its ID may be reused, so it must not be signaled
)

// childStatus reports that a child exited or was stopped.
type childStatus struct {
	pid    int
	status syscall.WaitStatus
}

func (t *processTree) start(args, env []string) error {
	killer, err := newGroupKiller()
	if err != nil {
		return err
	}
	t.group, err = startCommand(args, env)
	if err != nil {
		return err
	}
	killer.arm(t.group)
	t.state = commandRunning
	return nil
}

func (t *processTree) watch() {
	t.statuses = make(chan childStatus)
	go waitForChildren(t.statuses)
}

func (t *processTree) isCommand(pid int) bool { return t.state == commandRunning && pid == t.group }

func (t *processTree) commandHasExited() bool { return t.state >= commandExited }

func (t *processTree) wasToldToStop() bool { return t.shutdown != nil }

func (t *processTree) hasGroup() bool { return t.state == commandRunning || t.state == commandExited }

// isEmpty reports whether no process is left of a command that has exited.
func (t *processTree) isEmpty() bool { return t.statuses == nil && isGroupGone(t.group) }

func (t *processTree) noteExit(code int) {
	t.state = commandExited
	t.exitCode = code
}

// noteStopRequest records that the command was told to stop, so that its orphans get the signal too.
func (t *processTree) noteStopRequest(sig syscall.Signal, to scope) {
	t.shutdown = newShutdown(sig, to)
}

// noteNoChildren records that the guard has no child left. Call it when t.statuses has been closed.
func (t *processTree) noteNoChildren() {
	t.statuses = nil
	t.refreshGroup()
}

// refreshGroup notices if the last member of the process group has exited.
func (t *processTree) refreshGroup() {
	if t.state == commandExited && isGroupGone(t.group) {
		t.state = groupGone
	}
}

// signalGroup signals the command's process group, if there is one.
func (t *processTree) signalGroup(sig syscall.Signal) {
	if t.hasGroup() {
		_ = syscall.Kill(-t.group, sig) // it fails only if the group is empty
	}
}

// signalCommand signals only the command's main process, if that is running.
func (t *processTree) signalCommand(sig syscall.Signal) {
	if t.state == commandRunning {
		_ = syscall.Kill(t.group, sig)
	}
}

// waitForChildren sends each change of a child to statuses, and closes it when no child is
// left.
func waitForChildren(statuses chan<- childStatus) {
	defer close(statuses)
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(anyChild, &status, syscall.WUNTRACED, nil)
		switch err {
		case nil:
			statuses <- childStatus{pid, status}
		case syscall.EINTR:
		default:
			return
		}
	}
}
