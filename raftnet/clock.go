package raftnet

import (
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file computes the cluster clock, on which leases expire. Three clocks build on each other:
//
//  1. The source is the machine's monotonic clock, from [Config].Clock.
//  2. The running clock follows the source, but leaves out the time for which the process was paused.
//  3. The cluster clock continues from the latest time in the log, at the pace of the leader's running clock.

// leadership is a raft term in which this node is the leader, together with the cluster clock of that term.
//
// A new leader first commits one log entry, and so learns the latest cluster time in the log: see
// [Node.openTerm]. For example, that time is 500 s (base), and the running clock shows 20 s (anchor). When the
// running clock shows 23 s, the cluster clock is at 503 s.
//
// The time of the election and of that first commit is never added. So the cluster clock can fall behind real
// time, which only prolongs leases, but it cannot run ahead.
type leadership struct {
	term   uint64
	base   lease.Instant // the cluster time at which the term began
	anchor time.Duration // the running clock, read after the term's first entry was applied
	// frozen pins the clock to base; see [Config.TestClock].
	frozen bool
}

// reading converts a reading of the running clock to cluster time.
func (l *leadership) reading(running time.Duration) lease.Instant {
	if l.frozen {
		return l.base
	}
	return l.base.Add(max(0, running-l.anchor))
}

// maxTickDelay is how much longer than a tick the gap between two readings can be without counting as a pause.
const maxTickDelay = time.Second

// runningClock is a monotonic clock that omits pauses of the process. It is safe for concurrent use.
//
// Suppose that the leader is frozen for 15 s, and is still the leader afterwards. No holder could renew in that
// time. If the 15 s counted, all leases with a TTL of 10 s would expire at once. The cluster clock stops while
// there is no leader, and this type makes it stop for a frozen leader too.
//
// A pause shows as a gap between two readings, because a leader's [Node.tickLoop] reads the clock at a fixed
// interval, the tick, however slow its disk and its peers are. With a tick of 1 s, a gap of more than 2 s is a
// pause, and advances this clock by only 1 s.
//
// Invariant: between any two readings, it advances no more than its source.
type runningClock struct {
	lease.Clock // the source
	tick        time.Duration
	latest      atomic.Pointer[clockSample]
}

// clockSample is one reading of a [runningClock], together with the reading of its source.
type clockSample struct {
	// began is when the reading began. Gaps are measured with time.Now, because tickLoop's timer follows that
	// clock, and a test may replace the source. began is read before source, so that a pause between the two is
	// part of the gap.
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
		wasPaused := time.Since(last.began) > c.tick+maxTickDelay
		if wasPaused {
			step = min(step, c.tick)
		}
		next.running = last.running + step

		// Start over if another goroutine has read the clock meanwhile.
		if stored := c.latest.CompareAndSwap(last, next); stored {
			return next.running
		}
	}
}
