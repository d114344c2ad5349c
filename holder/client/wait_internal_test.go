package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/lease"
)

// The response to poll 2 is lost. Only a later poll can show that it was no grant, in whatever order they return.
func TestWaitIsCertainlyHeldOnlyAfterANewerPoll(t *testing.T) {
	var o waitOutcome
	o.noteFailed(2, verdictUnknown, lease.ErrOutcomeUnknown)
	o.noteHeld(1, &lease.HeldError{})
	require.False(t, o.isCertainlyHeld())
	o.noteHeld(3, &lease.HeldError{})
	require.True(t, o.isCertainlyHeld())
}
