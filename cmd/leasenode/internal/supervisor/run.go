//go:build unix

package supervisor

import (
	"syscall"
	"time"
)

// "leasenode lock" consists of three processes, and this file is the event loop of the first:
//
//	lock (holds the lease) -> guard (enforces the lease's deadline) -> command (the user's program)
//
// A [guardProcess] is lock's handle on the guard. The two exchange messages over pipes: the guard asks how long the
// lease lasts and reports on the command, and lock sends signals to forward, and says when the lease is fenced.

// Run runs the command while l is held, forwards signals, and returns when all of its processes
// have exited. It returns an [*ExitError] for a nonzero exit status, and a [*StoppedError] if the
// command was fenced. started is false if the command certainly did not run.
func (c Command) Run(l Lease, signals *Signals) (started bool, err error) {
	// If the guard is killed, the command's processes become children of lock, which can then kill them.
	adoptOrphans()
	// Under systemd, lock passes on the command's status messages.
	var stopNotifications func()
	c.Env, stopNotifications = proxyNotifications(c.Env)
	defer stopNotifications()
	g, err := c.startGuard(l)
	if err != nil {
		return false, err
	}
	defer g.join()
	// If signals were ignored when lock started, as under nohup, the command must ignore them too.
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

	// The relay forwards signals to the guard. Its probe shows whether they were sent to lock's whole process group.
	g.relay.probe.start()
	defer g.relay.probe.stop()

	var guardOverdue <-chan time.Time // fires if the guard takes too long to end a fenced command
	fenced, kill := g.lease.Context().Done(), g.command.kill
	for {
		// The relay holds each signal back briefly, so that it has time to reach the probe. Send those that are due.
		nextFlush := g.relay.flush(g.clock.Monotonic(), jobs.terminal, g.toGuard)
		select {
		case <-time.After(nextFlush):
		case m, guardIsAlive := <-g.messages:
			done, err := g.receive(m, guardIsAlive, signals)
			if done {
				return err
			}
			jobs.listen() // undoes jobs.pause below
		case received := <-jobs.signals: // from the terminal, such as Ctrl-Z
			jobs.pause() // in case lock has raised the signal itself, by printing from the background
			g.forward(signalNumber(received))
		case received := <-signals.received: // any other signal, such as SIGTERM
			sig := signalNumber(received)
			if !g.mayHaveStarted() && signals.endsWait(sig) {
				return SignalError(sig, nil) // the user has asked lock to stop before the command has started
			}
			g.forward(sig)
		case <-fenced:
			fenced = nil // disables this case
			timeLeft := g.sendFence()
			guardOverdue = time.After(timeLeft)
		case <-kill:
			fenced, kill = nil, nil
			timeLeft := g.sendKill()
			guardOverdue = time.After(timeLeft)
		case <-guardOverdue:
			g.killOverdue()
		}
	}
}

// receive handles a message from the guard, or the guard's death. If done is true, the run ends with err.
func (g *guardProcess) receive(m message, guardIsAlive bool, signals *Signals) (done bool, err error) {
	if err := g.checkInterrupt(signals); err != nil {
		return true, err
	}
	if !guardIsAlive { // so lock has to kill the command
		return true, g.takeOver()
	}
	return g.handle(m)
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
