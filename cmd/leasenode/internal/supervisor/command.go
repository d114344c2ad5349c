package supervisor

import (
	"context"
	"errors"
	"fmt"
	"io"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// A command runs as a grandchild of this process, which is normally "leasenode lock", or "lock" for short. The process
// in between, the "guard", keeps asking lock how long the lease remains held, and stops the command when that time is
// up. So the command stops in time even if lock is paused or killed.

// Exit codes, following shell conventions.
const (
	ExitNotExecutable = 126 // the command cannot be executed
	ExitNotFound      = 127 // the command does not exist
	ExitSignal        = 128 // plus the number of the signal that ended the command
)

// Lease is the permission to run a command. See holder.Lease for the methods.
type Lease interface {
	Key() string
	Epoch() uint64
	Context() context.Context
	Remaining() time.Duration
	Check() error
	Ended() bool
}

// Supervise is like [Command.Run], but also kills the command when ctx ends. It is for "leasenode proxy", and does not
// use c.Print.
func (c Command) Supervise(ctx context.Context, l Lease, signals *Signals) error {
	c.Print = func(string, ...any) {} // its messages are about "leasenode lock"
	c.kill = ctx.Done()
	_, err := c.Run(l, signals)
	if _, stopped := errors.AsType[*StoppedError](err); !stopped {
		return err
	}
	cause := context.Cause(ctx)
	if maxPause, isWatchdog := l.(Watchdog); isWatchdog && cause == nil {
		cause = fmt.Errorf("its supervisor was paused for %v", time.Duration(maxPause))
	}
	if cause == nil {
		return err
	}
	return fmt.Errorf("%s was terminated: %w", c.Args[0], cause)
}

// Watchdog stands in for the [Lease] of a command that works on many keys. Whenever the guard asks, it says that this
// much time remains. So the command is stopped only if this process has not responded to the guard for that long.
type Watchdog time.Duration

func (Watchdog) Key() string                { return "the application" }
func (Watchdog) Epoch() uint64              { return 0 }
func (Watchdog) Context() context.Context   { return context.Background() }
func (w Watchdog) Remaining() time.Duration { return time.Duration(w) }
func (Watchdog) Check() error               { return nil }
func (Watchdog) Ended() bool                { return false }

// Command is a command to run while a lease is held.
type Command struct {
	// Args are the program and its arguments, Env is its environment.
	Args, Env []string
	Stdin     io.Reader
	Stdout    io.Writer
	Stderr    io.Writer
	// Margin is how long before expiry the command gets SIGTERM, and must match the holder's
	// margin. Grace is how long it then has to exit. The remainder allows for SIGKILL and clock
	// drift.
	Margin, Grace time.Duration
	// Name is argv[0] for the guard process.
	Name string
	// Print reports problems to the user. It must not block.
	Print func(format string, args ...any)

	kill <-chan struct{} // see Supervise
}

// ExitError carries the exit code for lock. If Err is nil, it is the command's own exit code and
// there is nothing to print.
type ExitError struct {
	Code int
	Err  error
	// Signal, if not 0, is the signal from which lock should die. Code applies if it cannot.
	Signal syscall.Signal
}

// SignalError returns the error that makes lock die from sig. err may be nil.
func SignalError(sig syscall.Signal, err error) *ExitError {
	return &ExitError{Code: SignalCode(sig), Err: err, Signal: sig}
}

// SignalCode returns the exit code that a shell reports for a process terminated by sig.
func SignalCode(sig syscall.Signal) int { return ExitSignal + int(sig) }

func (e *ExitError) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("exit code %d", e.Code)
	}
	return e.Err.Error()
}

func (e *ExitError) Unwrap() error { return e.Err }

// StoppedError reports that the command was stopped because its lease was no longer held.
type StoppedError struct {
	command string
	fence   *lease.FencedError
}

func (e *StoppedError) Error() string {
	f := e.fence
	return fmt.Sprintf("%s was terminated because the lease on %q at epoch %d is no longer held (%s)",
		e.command, f.Key, f.Epoch, f.Detail())
}

func (e *StoppedError) Unwrap() error { return e.fence }
