//go:build unix

package supervisor

import (
	"syscall"
	"time"
)

// This file is the event loop of "lock", the process that holds the lease. Its child, the "guard", runs the command.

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
	return g.mayHaveStarted(), err
}

// run responds to the guard, to signals and to the fence until the command has exited.
func (g *guardProcess) run(signals *Signals) error {
	// jobs catches the terminal's signals, such as Ctrl-Z, which would otherwise suspend lock and its renewals while
	// the command runs on.
	jobs := startJobControl(signals)
	defer jobs.close()

	// The probe is an idle child process. If it receives a signal too, that was sent to lock's whole process group.
	g.relay.probe.start()
	defer g.relay.probe.stop()

	var overdue <-chan time.Time // fires if the guard takes too long to end a fenced command
	fenced := g.lease.Context().Done()
	for {
		// Signals are held back briefly before they are forwarded; see [relay]. Send those that are due.
		nextFlush := g.relay.flush(g.clock.Monotonic(), jobs.terminal, g.toGuard)
		select {
		case <-time.After(nextFlush):
		case m, ok := <-g.messages:
			if err := g.checkInterrupt(signals); err != nil {
				return err
			}
			if !ok { // the guard has died
				return g.takeOver()
			}
			done, err := g.handle(m)
			if done {
				return err
			}
			jobs.listen() // catch SIGTTOU again, if the next case has paused that
			// As process 1 of a container, lock inherits unrelated processes, and must reap those that exit.
			reapStrays(g.cmd.Process.Pid)
		case received := <-jobs.signals: // from the terminal, such as Ctrl-Z
			// Printing from the background can raise SIGTTOU. While lock catches the signal, the write is retried and
			// raises it again, endlessly. So ignore SIGTTOU until the guard's next message.
			jobs.pause()
			g.forward(signalNumber(received))
		case received := <-signals.received:
			sig := signalNumber(received)
			if !g.mayHaveStarted() && signals.endsWait(sig) {
				return SignalError(sig, nil)
			}
			g.forward(sig)
		case <-fenced:
			fenced = nil // disables this case
			timeLeft := g.sendFence()
			overdue = time.After(timeLeft)
		case <-overdue:
			g.killOverdue()
		}
	}
}

// checkInterrupt fails if the user has asked lock to stop before the command has started. Call it before responding to
// the guard, because the guard starts the command as soon as it hears that the lease is held.
func (g *guardProcess) checkInterrupt(signals *Signals) error {
	if g.mayHaveStarted() {
		return nil
	}
	sig := signals.pendingStop()
	if sig != 0 {
		return SignalError(sig, nil)
	}
	return nil
}

// forward passes a signal to the command, if it has started.
func (g *guardProcess) forward(sig syscall.Signal) {
	if g.mayHaveStarted() {
		g.relay.add(sig, g.clock.Monotonic())
	}
}
