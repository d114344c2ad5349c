package leasetest

import (
	"fmt"
	"sync"
	"time"

	"github.com/leasenode/leasenode/lease"
)

var (
	_ lease.Clock = (*ManualClock)(nil)
	_ lease.Clock = (*JumpingClock)(nil)
)

// ManualClock is a [lease.Clock] that moves only when the test advances it. It is safe for
// concurrent use. Create one with [NewManualClock].
type ManualClock struct {
	mu        sync.Mutex
	monotonic time.Duration
	wall      time.Time
	moves     chan struct{} // closed at the next move; nil if nobody waits for it
}

// NewManualClock returns a clock with a monotonic reading of 0 and the given time
// of day.
func NewManualClock(wall time.Time) *ManualClock { return &ManualClock{wall: wall} }

// Monotonic returns the total time by which the clock has advanced.
func (c *ManualClock) Monotonic() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.monotonic
}

// Wall returns the wall time that was last set, plus any advances since.
func (c *ManualClock) Wall() time.Time {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.wall
}

// Advance moves both the monotonic and the wall time forward by d. It panics if d is negative.
func (c *ManualClock) Advance(d time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.advanceLocked(d)
}

func (c *ManualClock) advanceLocked(d time.Duration) {
	if d < 0 {
		panic(fmt.Sprintf("leasetest: a monotonic clock cannot be advanced by %v", d))
	}
	c.monotonic += d
	c.wall = c.wall.Add(d)
	if c.moves != nil {
		close(c.moves)
		c.moves = nil
	}
}

// moved returns a channel that is closed when the clock is advanced the next time.
func (c *ManualClock) moved() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.moves == nil {
		c.moves = make(chan struct{})
	}
	return c.moves
}

// movedOf returns a channel that is closed when a manual clock is next advanced, or nil for any other clock. A
// watch of a [Memory] uses it to notice expiries without polling.
func movedOf(clock lease.Clock) <-chan struct{} {
	if c, ok := clock.(interface{ moved() <-chan struct{} }); ok {
		return c.moved()
	}
	return nil
}

// SetWall steps the wall time in either direction, as NTP might. The monotonic time is unaffected.
func (c *ManualClock) SetWall(wall time.Time) {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.wall = wall
}

// JumpingClock is a [ManualClock] that can jump between two readings, to simulate a pause in the
// middle of a call. It is safe for concurrent use. Create one with [NewJumpingClock].
type JumpingClock struct {
	ManualClock

	// The mutex of ManualClock also guards these fields.
	armed bool // a jump is pending
	reads int  // the calls of Monotonic that remain before the jump
	jump  time.Duration
}

// NewJumpingClock returns a clock that is not armed, with a monotonic reading of
// 0 and the given time of day.
func NewJumpingClock(wall time.Time) *JumpingClock {
	return &JumpingClock{wall: wall}
}

// Arm schedules a single jump: after reads more calls to Monotonic, the next call first advances
// the clock by jump. It replaces any pending jump, and panics if jump is negative.
func (c *JumpingClock) Arm(reads int, jump time.Duration) {
	if jump < 0 {
		panic(fmt.Sprintf("leasetest: a monotonic clock cannot jump by %v", jump))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.armed = true
	c.reads = reads
	c.jump = jump
}

// Monotonic applies the jump if it is due, and returns the monotonic time. Calls to Wall do not
// count toward a jump.
func (c *JumpingClock) Monotonic() time.Duration {
	c.mu.Lock()
	defer c.mu.Unlock()
	switch {
	case c.armed && c.reads <= 0:
		c.armed = false
		c.advanceLocked(c.jump)
	case c.armed:
		c.reads--
	}
	return c.monotonic
}
