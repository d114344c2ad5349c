//go:build !unix

package lockrun

import (
	"errors"
	"fmt"
	"os"

	"github.com/leasenode/leasenode/holder"
)

// CheckExecutable always fails: this platform has no process groups.
func CheckExecutable(string) error {
	return fmt.Errorf("lock is not supported on this platform: %w", errors.ErrUnsupported)
}

// Signals returns no signals.
func Signals() (chan os.Signal, func()) { return nil, func() {} }

// SignalCode returns the exit code of a failure.
func SignalCode(os.Signal) int { return 1 }

// Run returns [errors.ErrUnsupported].
func (c Command) Run(*holder.Lease, chan os.Signal) error { return errors.ErrUnsupported }

// Run returns [errors.ErrUnsupported].
func (g Guard) Run() error { return errors.ErrUnsupported }

// RaiseInterrupt does nothing.
func RaiseInterrupt() {}
