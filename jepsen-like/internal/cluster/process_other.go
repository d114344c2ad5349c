//go:build !unix

package cluster

import "errors"

const canPause = false

// Stop is not supported on this platform.
func (p PID) Stop() error { return errors.ErrUnsupported }

// Continue is not supported on this platform.
func (p PID) Continue() error { return errors.ErrUnsupported }

func noSpace(error) bool { return false }
