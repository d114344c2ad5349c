// Package core has a few rules of package proxy, without locks, clocks or I/O, such as when the
// application has hung ([Monitor]), and when a key can be released after a cut ([Lifecycle]).
// When a key can move at all is decided in holder/ondemand/internal/keystate. Package proxy defines the terms.
//
// All times are readings of one monotonic clock. Nothing here is safe for concurrent use.
package core

import (
	"math"
	"time"
)

const (
	// TickInterval is the time between two calls of [Monitor.Tick] or [Allowance.Tick]. Timeouts count
	// ticks instead of reading the clock, so that a pause of the proxy is not blamed on anybody else.
	TickInterval = time.Second
	// Never is a time in the infinite future.
	Never = time.Duration(math.MaxInt64)
	// LongAgo is a time in the infinite past, to which durations can be added.
	LongAgo = time.Duration(math.MinInt64)
)
