//go:build unix

package lockrun

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"strconv"
	"sync"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// CheckExecutable returns an *[ExitError] if a command does not exist or cannot be executed.
func CheckExecutable(command string) error {
	if _, err := exec.LookPath(command); err != nil {
		return notExecutable(command, err)
	}
	return nil
}

func notExecutable(command string, err error) *ExitError {
	code := ExitNotExecutable
	if errors.Is(err, exec.ErrNotFound) || errors.Is(err, fs.ErrNotExist) {
		code = ExitNotFound
	}
	var inner *exec.Error
	if errors.As(err, &inner) {
		err = inner.Err
	}
	return &ExitError{Code: code, Err: fmt.Errorf("cannot run %q: %w", command, err)}
}

// Run runs the command while l is held, forwards signals from [Signals], and returns when all of
// its processes have exited. It returns an [*ExitError] for a nonzero exit code, and a
// [*StoppedError] if the command was fenced.
func (c Command) Run(l *holder.Lease, signals chan os.Signal) error {
	adoptOrphans() // in case the guard is killed
	g, err := c.startGuard(l)
	if err != nil {
		return err
	}
	defer g.join()
	jobs := startJobControl()
	defer jobs.close()
	signal.Notify(signals, syscall.SIGCONT) // it may have been moved to the foreground
	overdue := time.NewTimer(24 * time.Hour)
	overdue.Stop()
	fenced := l.Context().Done()
	for {
		select {
		case m, ok := <-g.messages:
			if !ok {
				return g.takeOver()
			}
			if done, err := g.handle(m); done {
				return err
			}
		case <-jobs.signals:
			jobs.handle(g.group)
		case s := <-signals:
			if s == syscall.SIGCONT {
				jobs.listen()
			}
			if number, ok := s.(syscall.Signal); ok {
				message{kind: msgSignal, number: int64(number)}.send(g.toGuard)
			}
		case <-fenced:
			fenced = nil
			g.fence()
			overdue.Reset(g.backstop.left(g.clock.Monotonic()))
		case <-overdue.C:
			// The guard is unresponsive, probably stopped. Kill it, so that takeOver kills the
			// command.
			g.overdue = true
			_ = g.cmd.Process.Kill()
		}
	}
}

// guardProcess is lock's handle to the guard.
type guardProcess struct {
	command  Command
	lease    *holder.Lease
	cmd      *exec.Cmd
	messages chan message // from the guard
	toGuard  *os.File
	from     *os.File
	joined   sync.WaitGroup
	group    int                // process group of the command, once the guard has reported it
	fenced   *lease.FencedError // set once the command is fenced
	clock    interface{ Monotonic() time.Duration }
	backstop backstop
	overdue  bool // the guard was killed for not exiting after the fence
}

// startGuard starts the guard process. The pipes keep their descriptor numbers, so that the command
// inherits lock's other descriptors unchanged.
func (c Command) startGuard(l *holder.Lease) (*guardProcess, error) {
	guardIn, toGuard, err := os.Pipe()
	if err != nil {
		return nil, fmt.Errorf("start the guard of %q: %w", l.Key(), err)
	}
	defer func() { _ = guardIn.Close() }()
	from, guardOut, err := os.Pipe()
	if err != nil {
		return nil, errors.Join(fmt.Errorf("start the guard of %q: %w", l.Key(), err), toGuard.Close())
	}
	defer func() { _ = guardOut.Close() }()
	g := &guardProcess{
		command: c, lease: l, messages: make(chan message), toGuard: toGuard, from: from,
		clock: holder.NewClock(), backstop: backstop{wait: c.Margin * 3 / 4},
	}
	if err := g.start(guardIn, guardOut); err != nil {
		return nil, errors.Join(fmt.Errorf("start the guard of %q: %w", l.Key(), err), toGuard.Close(), from.Close())
	}
	g.joined.Go(func() { receive(from, g.messages) })
	return g, nil
}

func (g *guardProcess) start(in, out *os.File) error {
	for _, pipe := range []*os.File{in, out} {
		if _, err := unix.FcntlInt(pipe.Fd(), unix.F_SETFD, 0); err != nil {
			return fmt.Errorf("make pipe inheritable: %w", err)
		}
	}
	exe, err := executable()
	if err != nil {
		return err
	}
	c := g.command
	number := func(pipe *os.File) string { return strconv.FormatUint(uint64(pipe.Fd()), 10) }
	g.cmd = exec.Command(exe, append([]string{"guard", number(in), number(out), c.Grace.String(), "--"}, c.Args...)...)
	g.cmd.Args[0] = c.Name
	g.cmd.Env = c.Env
	g.cmd.Stdin, g.cmd.Stdout, g.cmd.Stderr = c.Stdin, c.Stdout, c.Stderr
	g.cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true} // signals to lock's group are not for the guard
	return g.cmd.Start()
}

// join closes the pipe to the guard and waits for it to exit.
func (g *guardProcess) join() {
	_ = g.toGuard.Close()
	for range g.messages { // unread ones would block the guard
	}
	g.joined.Wait()
	_ = g.from.Close()
	_ = g.cmd.Wait() // the exit status is irrelevant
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
		message{kind: msgRemaining, number: int64(remaining)}.send(g.toGuard)
	case msgStarted:
		g.group = int(m.number)
	case msgStopped:
		g.command.Print("%s was stopped by %s; %q stays held until it continues and exits", name, unix.SignalName(syscall.Signal(m.number)), g.lease.Key())
	case msgCtrlC:
		_ = syscall.Kill(0, syscall.SIGINT) // a script that calls lock must see it too
	case msgFenced:
		g.reportFence()
	case msgKilled:
		if fence, fenced := errors.AsType[*lease.FencedError](g.lease.Check()); fenced && fence.Reason == lease.ReasonLost && g.lease.Ended() {
			g.command.Print("killed %s immediately: its lease has ended", name)
		} else {
			g.command.Print("killed %s: it did not exit in time", name)
		}
	case msgFailed:
		return true, &ExitError{Code: int(m.number), Err: fmt.Errorf("cannot run %q: %s", name, m.text)}
	case msgEnded:
		switch {
		case g.fenced != nil:
			return true, &StoppedError{name, g.fenced}
		case m.number != 0:
			return true, &ExitError{Code: int(m.number)}
		}
		return true, nil
	}
	return false, nil
}

// fence makes the guard stop the command, or kill it if the cluster has ended the lease.
func (g *guardProcess) fence() {
	kind := msgFence
	if g.fenceReason().Reason == lease.ReasonLost && g.lease.Ended() {
		kind = msgKill
	}
	message{kind: kind}.send(g.toGuard)
}

// reportFence prints, once, why the command is being stopped.
func (g *guardProcess) reportFence() {
	if g.fenced != nil {
		return
	}
	why := g.fenceReason()
	g.fenced = why
	g.command.Print("fenced from %q at epoch %d (%s): stopping %s", why.Key, why.Epoch, why.Detail(), g.command.Args[0])
}

// fenceReason returns why the lease is not held. If it is held, the guard's deadline expired first.
func (g *guardProcess) fenceReason() *lease.FencedError {
	if fence, ok := errors.AsType[*lease.FencedError](g.lease.Check()); ok {
		return fence
	}
	return &lease.FencedError{Reason: lease.ReasonExpiredLocally, Cause: lease.CauseExpired, Key: g.lease.Key(), Epoch: g.lease.Epoch()}
}

// takeOver kills what a killed guard has left behind, and returns the result.
func (g *guardProcess) takeOver() error {
	_ = g.cmd.Wait()
	started := killAll(g.group) || g.group != 0
	if g.overdue || g.lease.Check() != nil {
		g.reportFence()
	}
	name := g.command.Args[0]
	if g.fenced != nil {
		if started {
			g.command.Print("killed %s and any remaining processes because its guard failed", name)
		}
		return &StoppedError{name, g.fenced}
	}
	return fmt.Errorf("the guard of %s died (%v), and %s was killed", name, g.cmd.ProcessState, name)
}
