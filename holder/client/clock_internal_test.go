package client

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/holder/internal/clock"
)

// A waiting acquire without a clock deducts the delay of its grant on this one. TestClockIsBootTime, in package holder,
// shows that it counts a suspend.
func TestClockOfAClientCountsSuspend(t *testing.T) {
	c, err := Dial([]string{"127.0.0.1:1"})
	require.NoError(t, err)
	require.IsType(t, clock.New(), c.conns.clock)
	require.NoError(t, c.Close())
}
