//go:build !unix

package supervisor

import (
	"context"
	"errors"
	"fmt"
	"syscall"
)

// CheckExecutable always fails: this platform has no process groups.
func CheckExecutable(string) error {
	return fmt.Errorf("running a command is not supported on this platform: %w", errors.ErrUnsupported)
}

// Signals receives no signals.
type Signals struct{}

// NewSignals returns the zero value.
func NewSignals() (s Signals, stop func()) { return s, func() {} }

// Terminator returns the zero value.
func Terminator() (s *Signals, terminate func()) { return &Signals{}, func() {} }

// Subscribe does nothing.
func (*Signals) Subscribe() {}

// AwaitStop returns 0.
func (*Signals) AwaitStop(context.Context) syscall.Signal { return 0 }

// Run returns [errors.ErrUnsupported].
func (c Command) Run(Lease, *Signals) (bool, error) { return false, errors.ErrUnsupported }

// Run returns [errors.ErrUnsupported].
func (g Guard) Run() error { return errors.ErrUnsupported }

// Raise does nothing.
func Raise(syscall.Signal) {}
