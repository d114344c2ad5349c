//go:build unix

package supervisor

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/lease"
)

// This file runs in "lock", the process that holds the lease. Lock starts a second process, the guard, which
// starts the command. The two exchange messages over pipes:
//
//	guard: msgPoll       How long is the lease still held? It repeats this throughout.
//	lock:  msgRemaining  The first positive response lets the guard start the command.
//	guard: msgStarted
//	lock:  msgFence      Only if the lease is fenced. The guard then stops the command.
//	guard: msgEnded      All of the command's processes have exited.
//
// If lock hangs or dies, the guard ends the command. If the guard hangs or dies, lock does.

// Run runs the command while l is held, forwards signals, and returns when all of its processes
// have exited. It returns an [*ExitError] for a nonzero exit status, and a [*StoppedError] if the
// command was fenced. started is false if the command certainly did not run.
func (c Command) Run(l Lease, signals *Signals) (started bool, err error) {
	adoptOrphans() // in case the guard is killed
	// Under systemd, lock passes on the command's status messages.
	var stopNotifications func()
	c.Env, stopNotifications = proxyNotifications(c.Env)
	defer stopNotifications()
	g, err := c.startGuard(l)
	if err != nil {
		return false, err
	}
	defer g.join()
	// The command inherits the signals that were ignored when lock started, as under nohup.
	message{kind: msgIgnore, number: int64(signals.ignored)}.send(g.toGuard)
	err = g.run(signals)
	return g.mayHaveStarted, err
}

// run responds to the guard, to signals and to the fence until the command has exited.
func (g *guardProcess) run(signals *Signals) error {
	// jobs catches the terminal's signals, such as Ctrl-Z, which would otherwise suspend lock and its renewals
	// while the command runs on. The probe is an idle child, which shows whether a signal was sent to lock's whole
	// process group.
	jobs := startJobControl(signals)
	defer jobs.close()
	g.relay.probe.start()
	defer g.relay.probe.stop()

	// overdueTimer fires if the guard takes too long to end a fenced command. It is stopped until the fence sets its
	// duration.
	overdueTimer := time.NewTimer(24 * time.Hour)
	overdueTimer.Stop()
	fenced := g.lease.Context().Done()
	for {
		// Signals are held back briefly before they are forwarded; see [relay]. Send those that are due.
		nextFlush := g.relay.flush(g.clock.Monotonic(), jobs.terminal, g.toGuard)
		select {
		case <-time.After(nextFlush):
		case m, ok := <-g.messages:
			// A response could start the command, so first check whether the user has asked lock to stop.
			if !g.mayHaveStarted {
				sig := signals.pendingStop()
				if sig != 0 {
					return SignalError(sig, nil)
				}
			}
			if !ok { // the guard has died
				return g.takeOver()
			}
			done, err := g.handle(m)
			if done {
				return err
			}
			jobs.listen()                 // undoes jobs.pause
			reapStrays(g.cmd.Process.Pid) // unrelated zombies, if lock is process 1 of a container
		case received := <-jobs.signals: // from the terminal, such as Ctrl-Z
			jobs.pause() // a terminal can repeat SIGTTOU endlessly, so ignore that until the next message
			g.forward(signalNumber(received))
		case received := <-signals.received:
			sig := signalNumber(received)
			if !g.mayHaveStarted && signals.endsWait(sig) {
				return SignalError(sig, nil)
			}
			g.forward(sig)
		case <-fenced:
			fenced = nil // disables this case
			timeLeft := g.sendFence()
			overdueTimer.Reset(timeLeft)
		case <-overdueTimer.C:
			// The guard is unresponsive, probably stopped. Kill it, so that takeOver kills the
			// command.
			g.killedAsOverdue = true
			_ = g.cmd.Process.Kill()
		}
	}
}

// forward passes a signal to the command, if it has started.
func (g *guardProcess) forward(sig syscall.Signal) {
	if g.mayHaveStarted {
		g.relay.add(sig, g.clock.Monotonic())
	}
}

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

	// mayHaveStarted means that the command may have run. It is set as soon as the guard is allowed to start the command,
	// and cleared if the guard reports that it did not.
	mayHaveStarted  bool
	group           int                // process group of the command, once the guard has reported it
	fenceErr        *lease.FencedError // set once the command is fenced
	killedAsOverdue bool               // the guard was killed for not exiting after the fence
}

// handle processes a message from the guard. Once the command has exited, it returns true and the
// result.
func (g *guardProcess) handle(m message) (done bool, err error) {
	name := g.command.Args[0]
	switch m.kind {
	case msgPoll:
		now := g.clock.Monotonic()
		remaining := g.lease.Remaining()
		g.backstop.record(now, remaining)
		if remaining > 0 {
			g.mayHaveStarted = true // this response lets the guard start the command
		}
		message{kind: msgRemaining, number: int64(remaining)}.send(g.toGuard)
	case msgStarted:
		g.group = int(m.number)
	case msgStopped:
		g.command.Print("%s was stopped by %s; %q stays held until it continues and exits",
			name, unix.SignalName(syscall.Signal(m.number)), g.lease.Key())
	case msgSuspend:
		suspend(int(m.number)) // returns when the shell continues lock
		g.forward(syscall.SIGCONT)
	case msgLeftovers:
		g.command.Print("killed the processes that %s left running", name)
	case msgCtrlC:
		// Ctrl-C has reached only the command. Repeat it for lock's process group, so that a calling script stops
		// too.
		_ = syscall.Kill(ownGroup, syscall.SIGINT)
	case msgFenced:
		g.reportFence()
	case msgKilled:
		fence, fenced := errors.AsType[*lease.FencedError](g.lease.Check())
		if fenced && fence.Reason == lease.ReasonLost && g.lease.Ended() {
			g.command.Print("killed %s immediately: its lease has ended", name)
		} else {
			g.command.Print("killed %s: it did not exit in time", name)
		}
	case msgFailed:
		g.mayHaveStarted = false
		return true, &ExitError{Code: int(m.number), Err: fmt.Errorf("cannot run %q: %s", name, m.text)}
	case msgEnded: // the number is the exit code, or the negated signal that killed the command
		g.mayHaveStarted = g.group != 0 // without a msgStarted, the command never ran
		switch {
		case g.fenceErr != nil:
			return true, &StoppedError{name, g.fenceErr}
		case m.number < 0:
			return true, SignalError(syscall.Signal(-m.number), nil)
		case m.number > 0:
			return true, &ExitError{Code: int(m.number)}
		}
		return true, nil
	}
	return false, nil
}

// sendFence tells the guard that the lease is fenced, and returns how long the guard has to end the command.
//
// Normally, the lease is still valid for the margin, so the command gets SIGTERM and time to exit. But if the
// cluster has already ended the lease, another owner may be running. The command is then killed at once, and the
// guard's time counts from now at the latest, instead of from the lease's deadline.
func (g *guardProcess) sendFence() time.Duration {
	left := g.backstop.left(g.clock.Monotonic())
	if g.fenceReason().Reason == lease.ReasonLost && g.lease.Ended() {
		message{kind: msgKill}.send(g.toGuard)
		return min(left, g.backstop.wait)
	}
	message{kind: msgFence}.send(g.toGuard)
	return left
}

// reportFence prints, once, why the command is being stopped.
func (g *guardProcess) reportFence() {
	if g.fenceErr != nil {
		return
	}
	why := g.fenceReason()
	g.fenceErr = why
	g.command.Print("fenced from %q at epoch %d (%s): stopping %s", why.Key, why.Epoch, why.Detail(), g.command.Args[0])
}

// fenceReason returns why the lease was fenced. The guard's deadline is slightly earlier than the holder's, so the
// guard can stop the command while the holder still has the lease. That is reported as an expiry.
func (g *guardProcess) fenceReason() *lease.FencedError {
	if fence, ok := errors.AsType[*lease.FencedError](g.lease.Check()); ok {
		return fence
	}
	return &lease.FencedError{
		Reason: lease.ReasonExpiredLocally,
		Cause:  lease.CauseExpired,
		Key:    g.lease.Key(),
		Epoch:  g.lease.Epoch(),
	}
}

// takeOver kills what a killed guard has left behind, and returns the result.
func (g *guardProcess) takeOver() error {
	_ = g.cmd.Wait()
	g.relay.probe.stop()
	hadChildren := killAll(g.group)
	started := hadChildren || g.group != 0
	if g.killedAsOverdue || g.lease.Check() != nil {
		g.reportFence()
	}
	name := g.command.Args[0]
	if g.fenceErr != nil {
		if started {
			g.command.Print("killed %s and any remaining processes because its guard failed", name)
		}
		return &StoppedError{name, g.fenceErr}
	}
	return fmt.Errorf("the guard of %s died (%v), and %s was killed", name, g.cmd.ProcessState, name)
}
