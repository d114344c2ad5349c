//go:build !unix

package cluster

import "errors"

const canPause = false

// Stop refuses: this system cannot have a process stand still.
func (p PID) Stop() error { return errors.ErrUnsupported }

// Continue refuses.
func (p PID) Continue() error { return errors.ErrUnsupported }

func noSpace(error) bool { return false }
