package lockrun

import (
	"fmt"
	"io"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Exit codes as shells have them.
const (
	ExitNotExecutable = 126 // the command cannot be executed
	ExitNotFound      = 127 // the command does not exist
	ExitSignal        = 128 // plus the number of the signal that ended the command
)

// Command is a command to run while a lease is held.
type Command struct {
	// Args are the program and its arguments, Env is its environment.
	Args, Env []string
	Stdin     io.Reader
	Stdout    io.Writer
	Stderr    io.Writer
	// Margin is how long before the end of the lease the command is asked to stop, as in
	// the configuration of the lease's holder. Grace is how much of that it has to exit.
	// The rest is for killing it, and for clocks that run at different rates.
	Margin, Grace time.Duration
	// Name is how this program was started. The guard gets it as its name.
	Name string
	// Print shows the user what goes wrong. It must not block.
	Print func(format string, args ...any)
}

// ExitError says with which code lock has to exit. Without an Err there is nothing to
// report: the command has exited with that code.
type ExitError struct {
	Code int
	Err  error
}

func (e *ExitError) Error() string {
	if e.Err == nil {
		return fmt.Sprintf("exit code %d", e.Code)
	}
	return e.Err.Error()
}

func (e *ExitError) Unwrap() error { return e.Err }

// StoppedError says that the command was stopped because its lease was no longer held.
type StoppedError struct {
	command string
	fence   *lease.FencedError
}

func (e *StoppedError) Error() string {
	f := e.fence
	return fmt.Sprintf("%s was ended, because the lease of %q at epoch %d is no longer held (%s)", e.command, f.Key, f.Epoch, f.Detail())
}

func (e *StoppedError) Unwrap() error { return e.fence }
