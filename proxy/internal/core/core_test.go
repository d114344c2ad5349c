package core_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/proxy/internal/core"
)

// idle lets ten minutes pass without a response, starting at time 0. oldestBlocked is when a request was sent that
// waits for its slow client throughout, or core.Never if there is none.
func idle(c *core.Monitor, oldestBlocked time.Duration) core.Health {
	for now := time.Second; now < 10*time.Minute; now += core.TickInterval {
		c.Tick(now, core.Activity{OldestBlocked: oldestBlocked})
	}
	return c.Health()
}

// An application counts as hung if it sends nothing for HangTimeout. The exceptions are that it is still starting, or
// that a slow client may be occupying it. Such a client explains the silence only if its request is about as old as the
// application's last response, here at time 0.
func TestSilenceIsAHangOnlyWithoutAnotherExplanation(t *testing.T) {
	c := core.NewMonitor(time.Minute)
	require.Equal(t, core.Starting, idle(&c, core.Never))
	c.CheckPassed() // a successful health check
	require.Equal(t, core.Healthy, idle(&c, 0), "a client has been slow since the last response")
	require.Equal(t, core.Hung, idle(&c, 10*time.Second), "that client came later")
}

func TestQuarantineIsDividedAmongTheSuspects(t *testing.T) {
	require.Equal(t, 15*time.Second, core.Quarantine(1))
	require.Equal(t, 2142*time.Millisecond, core.Quarantine(7))
	require.Equal(t, 100*time.Millisecond, core.Quarantine(256))
}
