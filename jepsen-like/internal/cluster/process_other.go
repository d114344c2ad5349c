//go:build !unix

package cluster

import "errors"

// CanPause reports whether this platform can pause processes.
const CanPause = false

// Stop is not supported on this platform.
func (p PID) Stop() error { return errors.ErrUnsupported }

// Continue is not supported on this platform.
func (p PID) Continue() error { return errors.ErrUnsupported }
