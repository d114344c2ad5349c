// Package core has the decisions of package proxy, without locks, clocks or I/O: when the
// application has hung, and when a key can be released after a cut. Start with [Core].
// When a key can move at all is decided in holder/ondemand/internal/keystate. Package proxy defines the terms.
//
// All times are readings of one monotonic clock. Nothing here is safe for concurrent use.
package core

import (
	"math"
	"time"
)

const (
	// TickInterval is the time between two calls of [Core.Tick] or [Allowance.Tick]. Timeouts count
	// ticks instead of reading the clock, so that a pause of the proxy is not blamed on anybody else.
	TickInterval = time.Second
	// Never is a time in the infinite future.
	Never = time.Duration(math.MaxInt64)
	// LongAgo is a time in the infinite past, to which durations can be added.
	LongAgo = time.Duration(math.MinInt64)
)

// Config holds the settings on which the decisions depend.
type Config struct {
	// HangTimeout is how long the application may be silent.
	HangTimeout time.Duration
	// GracePeriod is how long an application without callbacks has to save a key after a cut.
	GracePeriod time.Duration
	// Supervised means that the proxy runs the application, and so learns when it exits.
	Supervised bool
	// Callbacks means that the application confirms when it has stopped a key.
	Callbacks bool
}

// Core is the state of a proxy: the health of its application, and how far a shutdown has got. The proxy reports
// events with Enter, CheckPassed, CheckFailed, Tick and LoseSupervision. The other methods are its questions.
type Core struct {
	monitor
	lifecycle
}

// New returns the state of a proxy whose application is starting.
func New(config Config) Core {
	return Core{monitor{hangTimeout: config.HangTimeout}, lifecycle{config: config}}
}

// Tick records that [TickInterval] has passed, and decides whether the application has hung.
func (c *Core) Tick(now time.Duration, a Activity) {
	if c.phase != Exiting {
		c.monitor.tick(now, a)
	}
}
