//go:build unix

package supervisor

import (
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/lease"
)

// This file runs in the process of "leasenode lock", called "lock" below, which runs a command while it holds a lease.
// The command must stop in time even if lock itself hangs or dies. So lock starts a second process, the guard, which
// starts the command and watches the deadline too. The two exchange messages over pipes:
//
//	guard: msgPoll       How long is the lease still held? It repeats this throughout.
//	lock:  msgRemaining  The first positive response lets the guard start the command.
//	guard: msgStarted
//	lock:  msgFence      Only if the lease is fenced. The guard then stops the command.
//	guard: msgEnded      All of the command's processes have exited.
//
// If the guard hangs or dies, lock ends the command itself.

// guardProcess is lock's handle to the guard.
type guardProcess struct {
	command  Command
	lease    Lease
	clock    interface{ Monotonic() time.Duration }
	backstop backstop // decides when the guard is overdue
	relay    relay    // has the signals that are still to be forwarded

	cmd       *exec.Cmd
	toGuard   *os.File
	fromGuard *os.File
	messages  chan message   // read from fromGuard
	wg        sync.WaitGroup // for the goroutine that reads them

	launch          launchState
	group           int                // process group of the command, once the guard has reported it
	fenceErr        *lease.FencedError // set once the command is fenced
	killedAsOverdue bool               // the guard was killed for not exiting after the fence
}

// launchState is what lock knows about the start of the command.
type launchState int

const (
	launchForbidden launchState = iota // the guard has not been told that the lease is held
	launchPermitted                    // the guard may have started the command
	launchAbandoned                    // the guard has ended without starting it
)

func (g *guardProcess) mayHaveStarted() bool { return g.launch == launchPermitted }

// handle processes a message from the guard. Once the command has exited, it returns true and the
// result.
func (g *guardProcess) handle(m message) (done bool, err error) {
	name := g.command.Args[0]
	switch m.kind {
	case msgPoll:
		g.respondToPoll()
	case msgStarted:
		g.group = int(m.number)
	case msgStopped:
		g.command.Print("%s was stopped by %s; %q stays held until it continues and exits",
			name, unix.SignalName(syscall.Signal(m.number)), g.lease.Key())
	case msgSuspend: // the command was suspended, as by Ctrl-Z, so lock suspends too
		suspend(int(m.number)) // returns when the shell continues lock
		g.forward(syscall.SIGCONT)
	case msgOrphansKilled:
		g.command.Print("killed the processes that %s left running", name)
	case msgCtrlC:
		// Ctrl-C has reached only the command. Repeat it for lock's process group, so that a calling script stops
		// too.
		_ = syscall.Kill(ownGroup, syscall.SIGINT)
	case msgFenced:
		g.reportFence()
	case msgKilled:
		g.reportKill()
	case msgFailed:
		g.launch = launchAbandoned
		return true, &ExitError{Code: int(m.number), Err: fmt.Errorf("cannot run %q: %s", name, m.text)}
	case msgEnded:
		if g.group == 0 { // there was no msgStarted
			g.launch = launchAbandoned
		}
		return true, g.result(int(m.number))
	}
	return false, nil
}

func (g *guardProcess) respondToPoll() {
	now := g.clock.Monotonic()
	remaining := g.lease.Remaining()
	g.backstop.record(now, remaining)
	if remaining > 0 {
		g.launch = launchPermitted
	}
	message{kind: msgRemaining, number: int64(remaining)}.send(g.toGuard)
}

// result returns the error of [Command.Run]. A negative exitCode is the signal that has killed the command.
func (g *guardProcess) result(exitCode int) error {
	switch {
	case g.fenceErr != nil:
		return &StoppedError{g.command.Args[0], g.fenceErr}
	case exitCode < 0:
		return SignalError(syscall.Signal(-exitCode), nil)
	case exitCode > 0:
		return &ExitError{Code: exitCode}
	default:
		return nil
	}
}
