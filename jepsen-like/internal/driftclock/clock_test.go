package driftclock_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/jepsen-like/internal/driftclock"
	"github.com/leasenode/leasenode/lease/leasetest"
)

func TestClock(t *testing.T) {
	inner := leasetest.NewManualClock(time.Unix(0, 0))
	inner.Advance(time.Hour)
	clock := driftclock.New(inner)
	origin := clock.Monotonic()
	for _, step := range []struct {
		name string
		set  faults.ClockState
		want time.Duration // the total since origin, after inner has advanced by two more seconds
	}{
		{"accurate", faults.ClockState{}, 2 * time.Second},
		{"fast", faults.ClockState{Rate: 0.5}, 5 * time.Second},
		{"slow", faults.ClockState{Rate: -0.5}, 6 * time.Second},
		{"stopped", faults.ClockState{Rate: -1}, 6 * time.Second},
		{"jumping", faults.ClockState{Jump: time.Minute}, time.Minute + 8*time.Second},
		{"both", faults.ClockState{Rate: 1, Jump: time.Minute}, 2*time.Minute + 12*time.Second},
	} {
		require.NoError(t, clock.Set(step.set))
		inner.Advance(2 * time.Second)
		if got := clock.Monotonic() - origin; got != step.want {
			t.Errorf("%s: elapsed = %v, want %v", step.name, got, step.want)
		}
	}
	for _, backward := range []faults.ClockState{{Rate: -1.1}, {Jump: -time.Second}} {
		if clock.Set(backward) == nil {
			t.Errorf("Set(%+v) succeeded, want an error", backward)
		}
	}
}

// tickingClock advances by a second whenever it is read, as a real clock may if the reader is descheduled.
type tickingClock struct{ now time.Duration }

func (c *tickingClock) Monotonic() time.Duration {
	c.now += time.Second
	return c.now
}

func (*tickingClock) Wall() time.Time { return time.Time{} }

func TestClockDoesNotJumpWhenSetIsSlow(t *testing.T) {
	inner := &tickingClock{}
	clock := driftclock.New(inner)
	require.NoError(t, clock.Set(faults.ClockState{}))
	got := clock.Monotonic()
	require.Equal(t, inner.now, got)
}
