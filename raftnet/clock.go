package raftnet

import (
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// leadership is a term that this node leads and has opened, with the cluster clock of that
// term: the opening entry's now, plus the monotonic time since that entry was applied. The
// anchor is read after the entry is applied, so the clock can be late, but never ahead of real
// time.
type leadership struct {
	term   uint64
	base   lease.Instant
	anchor time.Duration
	// frozen pins the clock to base; see [Config.TestClock].
	frozen bool
}

// reading returns the cluster clock when the monotonic clock is at mono.
func (l *leadership) reading(mono time.Duration) lease.Instant {
	if l.frozen {
		return l.base
	}
	return l.base.Add(max(0, mono-l.anchor))
}

// maxTickDelay is how late tickLoop can run before the process counts as paused.
const maxTickDelay = time.Second

// runningClock is a clock that omits pauses of the process. No holder can renew during one, so a leader
// that keeps its term must not expire the leases that its successor would have kept.
//
// A leader's tickLoop reads the clock every tick, however slow its disk and its peers are. A longer
// gap between readings is therefore a pause, and counts as one tick.
//
// Invariant: between any two readings, it advances no more than its source.
type runningClock struct {
	lease.Clock
	tick   time.Duration
	latest atomic.Pointer[clockSample]
}

// clockSample is one reading of a [runningClock], together with the reading of its source.
type clockSample struct {
	// began is on the clock of tickLoop's timer. It precedes the reading of source, so that a pause
	// between the two is noticed.
	began           time.Time
	source, running time.Duration
}

func newRunningClock(source lease.Clock, tick time.Duration) *runningClock {
	c := &runningClock{Clock: source, tick: tick}
	c.latest.Store(&clockSample{began: time.Now(), source: source.Monotonic()})
	return c
}

// Monotonic implements [lease.Clock].
func (c *runningClock) Monotonic() time.Duration {
	for {
		last := c.latest.Load()
		next := &clockSample{began: time.Now(), source: c.Clock.Monotonic()}
		step := next.source - last.source
		if time.Since(last.began) > c.tick+maxTickDelay {
			step = min(step, c.tick)
		}
		next.running = last.running + step

		// Start over if another goroutine has read the clock meanwhile.
		if stored := c.latest.CompareAndSwap(last, next); stored {
			return next.running
		}
	}
}
