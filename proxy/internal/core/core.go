// Package core has the decisions of package proxy, without locks, clocks or I/O: when the proxy is
// ready, when its application has hung, and when a key that was cut can be released. Start with [Core].
// When a key can move at all is decided in holder/ondemand/internal/handover.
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
	HangTimeout, GracePeriod time.Duration
	// Supervised means that the proxy runs the application, and so learns when it exits.
	Supervised bool
	// Callbacks means that the application confirms when it has stopped a key.
	Callbacks bool
}

// Phase is a stage in the life of a proxy. It passes through them in order.
type Phase uint8

// The phases.
const (
	Serving  Phase = iota
	Leaving        // it is not ready, and serves until load balancers have noticed
	Draining       // it hands over its keys as their requests finish
	Cutting        // it starts no more keys, and cuts what is still open
	Exiting        // it waits for the application to exit
)

// Health is what the proxy knows about its application.
type Health uint8

// The states of health.
const (
	Starting Health = iota // it has never passed a check, which may take any time
	Healthy
	Failing // it has responded to its latest check with an error status
	Failed  // it has done so for the hang timeout
	Hung    // it has not responded to anything for the hang timeout
)

// Core is the state of a proxy.
type Core struct {
	config Config
	phase  Phase
	leftAt time.Duration // when Leaving began

	health      Health
	respondedAt time.Duration // the latest tick that saw a response
	// silence and failure are how long the application has been silent, and has failed its check.
	silence, failure time.Duration
}

// New returns the state of a proxy whose application is starting.
func New(config Config) Core { return Core{config: config} }

// Phase returns the current phase.
func (c Core) Phase() Phase { return c.phase }

// Health returns the state of the application.
func (c Core) Health() Health { return c.health }

// Enter advances to a later phase.
func (c *Core) Enter(phase Phase, now time.Duration) {
	if c.phase == Serving {
		c.leftAt = now
	}
	c.phase = phase
}

// CheckPassed records a successful health check.
func (c *Core) CheckPassed() {
	c.health = Healthy
	c.silence = 0
	c.failure = 0
}

// CheckFailed records that the application has responded to a health check with an error status. A
// check without a response shows nothing, because it may be queued behind other requests.
func (c *Core) CheckFailed() {
	if c.health == Healthy {
		c.health = Failing
	}
}

// Activity is what the application has done since the previous tick.
type Activity struct {
	// Responded means that it has sent anything, on any connection.
	Responded bool
	// OldestBlocked is when the oldest of its requests began that are waiting for their client, or Never.
	OldestBlocked time.Duration
}

// Tick records that [TickInterval] has passed.
func (c *Core) Tick(now time.Duration, a Activity) {
	if c.health == Starting || c.phase == Exiting {
		return
	}
	// Slow clients may occupy all threads. Requests that began well into the silence cannot have
	// caused it, and must not excuse it, or steady traffic would hide a hang forever.
	excused := a.OldestBlocked <= c.respondedAt+2*TickInterval
	switch {
	case a.Responded:
		c.silence = 0
		c.respondedAt = now
	case !excused:
		c.silence += TickInterval
	}
	if c.health == Failing {
		c.failure += TickInterval
	}
	switch {
	case c.silence >= c.config.HangTimeout:
		c.health = Hung
	case c.failure >= c.config.HangTimeout:
		c.health = Failed
	}
}

// PrecedesSilence reports whether a request was sent at about the time of the latest response. Health
// checks provoke one per tick, so if a request has hung the application, it is one of those.
func (c Core) PrecedesSilence(sentAt time.Duration) bool {
	return (sentAt - c.respondedAt).Abs() <= 2*TickInterval
}

// Ready reports whether the proxy wants requests from load balancers, and keys from its peers.
func (c Core) Ready() bool { return c.phase == Serving && c.health == Healthy }

// StartsKeys reports whether the application can still be given a key.
func (c Core) StartsKeys() bool { return c.phase < Cutting }

// AwaitsExit reports whether a closed port means that the application is saving before it exits, and
// must keep its keys until then. At other times, it means that the application has lost its state.
func (c Core) AwaitsExit() bool { return c.config.Supervised && c.phase != Serving }

// CutsLast reports whether a shutdown postpones its cuts until it terminates the application. It does if
// the exit is the only sign that the application has finished with a connection.
func (c Core) CutsLast() bool { return c.config.Supervised && !c.config.Callbacks }

// LoseSupervision records that the exit of the command does not show that of the application.
func (c *Core) LoseSupervision() { c.config.Supervised = false }

// Cuts says when connections for a key last ended without a complete response, or has [LongAgo].
type Cuts struct{ Any, WebSocket time.Duration }

// MayBeSaving reports whether a key without connections must still wait for the exit. The grace period
// does not suffice in a shutdown, when many WebSockets close together.
func (c Core) MayBeSaving(cuts Cuts) bool {
	return c.CutsLast() && c.phase != Serving && cuts.WebSocket+c.config.GracePeriod > c.leftAt
}

// ReleaseAt returns when an application without callbacks counts as done with a key that stops at now. Its
// exit always counts.
func (c Core) ReleaseAt(cuts Cuts, now time.Duration) time.Duration {
	graceEnds := cuts.Any + c.config.GracePeriod
	wasCutLast := c.CutsLast() && c.phase >= Cutting && now < graceEnds
	if wasCutLast || c.phase >= Draining && c.MayBeSaving(cuts) {
		return Never
	}
	return graceEnds
}
