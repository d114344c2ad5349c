//go:build !unix

package lockrun

import (
	"errors"
	"fmt"
	"os"

	"github.com/leasenode/leasenode/holder"
)

// CheckExecutable refuses: this system has no process groups, which are what is stopped.
func CheckExecutable(string) error {
	return fmt.Errorf("lock is not available on this system: %w", errors.ErrUnsupported)
}

// Signals returns no signals.
func Signals() (chan os.Signal, func()) { return nil, func() {} }

// SignalCode returns the exit code of a failure.
func SignalCode(os.Signal) int { return 1 }

// Run refuses, like [CheckExecutable], which is called before.
func (c Command) Run(*holder.Lease, chan os.Signal) error { return errors.ErrUnsupported }

// Run refuses.
func (g Guard) Run() error { return errors.ErrUnsupported }

// RaiseInterrupt does nothing.
func RaiseInterrupt() {}
