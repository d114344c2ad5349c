// Package driftclock provides a clock that drifts and jumps, for chaos tests and the simulation.
package driftclock

import (
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/lease"
)

// Clock is a [lease.Clock] with adjustable drift and forward jumps. It starts accurate, and is
// always monotonic.
type Clock struct {
	inner lease.Clock

	mu     sync.Mutex
	anchor time.Duration // inner's reading at the last Set, or at New
	base   time.Duration // this clock's reading at that moment
	rate   float64       // the drift since then: 0.05 gains 50 ms per second, and -1 stops the clock
}

var _ lease.Clock = (*Clock)(nil)

// New returns a clock that follows inner.
func New(inner lease.Clock) *Clock {
	now := inner.Monotonic()
	return &Clock{inner: inner, anchor: now, base: now}
}

// Monotonic implements [lease.Clock].
func (c *Clock) Monotonic() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.convertLocked(c.inner.Monotonic())
}

// convertLocked returns what this clock reads when inner reads now. Read inner under the lock: otherwise a Set in
// between would apply the new rate to an older reading, and the clock could go backward.
func (c *Clock) convertLocked(now time.Duration) time.Duration {
	passed := now - c.anchor
	return c.base + passed + time.Duration(float64(passed)*c.rate)
}

// Wall returns the underlying wall time, unmodified.
func (c *Clock) Wall() time.Time { return c.inner.Wall() }

// Set applies a jump and a new drift. It rejects values that would move the clock backward.
func (c *Clock) Set(state faults.ClockState) error {
	if state.Rate < -1 || state.Jump < 0 {
		return fmt.Errorf("rate %v or jump %v would move the clock backward", state.Rate, state.Jump)
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	now := c.inner.Monotonic()
	c.base = c.convertLocked(now) + state.Jump
	c.anchor = now
	c.rate = state.Rate
	return nil
}
