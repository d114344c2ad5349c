// Package core has the decisions of package proxy, without locks, clocks or I/O: when the proxy is
// ready, when its application has hung, and when a key can be released after a cut. Start with [Core].
// When a key can move at all is decided in holder/ondemand/internal/handover.
//
// A cut is the end of a connection to the application before its response is complete. An application
// may react to a cut by saving the key's state, so the key must not be released immediately.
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

// silenceOnset is how close to the application's latest response a request must have been sent to count as a
// possible cause of the silence that followed. The proxy knows only roughly when a silence began: it sends a health
// check once per tick, and notices the response at the next tick.
const silenceOnset = 2 * TickInterval

// Config holds the settings on which the decisions depend.
type Config struct {
	// HangTimeout is how long the application may be silent, or fail its health check.
	HangTimeout time.Duration
	// GracePeriod is how long an application without callbacks has to save a key after a cut.
	GracePeriod time.Duration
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

// Core is the state of a proxy: the health of its application, and how far a shutdown has got. The proxy reports
// events with Enter, CheckPassed, CheckFailed, Tick and LoseSupervision. The other methods are its questions.
type Core struct {
	config          Config
	phase           Phase
	shutdownBeganAt time.Duration // when the phase became Leaving

	health      Health
	respondedAt time.Duration // the latest tick that saw a response
	silentFor   time.Duration // how long the application has sent nothing
	failingFor  time.Duration // how long it has been failing its check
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
		c.shutdownBeganAt = now
	}
	c.phase = phase
}

// CheckPassed records a successful health check.
func (c *Core) CheckPassed() {
	c.health = Healthy
	c.silentFor = 0
	c.failingFor = 0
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
	// OldestBlocked considers the requests that are waiting for a slow client. It is when the oldest of
	// them was sent to the application, or Never if there is none.
	OldestBlocked time.Duration
}

// Tick records that [TickInterval] has passed, and decides whether the application has hung or failed.
func (c *Core) Tick(now time.Duration, a Activity) {
	if c.health == Starting || c.phase == Exiting {
		return
	}

	// An application whose threads are all waiting for slow clients is silent, but has not hung. So silence does
	// not count while such a request is open, provided that the request is old enough to have caused it.
	//
	// For example, the last response was at 10 s. A slow upload that began at 9 s excuses the silence. One that
	// began at 20 s does not, or a steady supply of slow uploads would hide a real hang forever.
	excused := a.OldestBlocked <= c.respondedAt+silenceOnset
	switch {
	case a.Responded:
		c.silentFor = 0
		c.respondedAt = now
	case !excused:
		c.silentFor += TickInterval
	}

	if c.health == Failing {
		c.failingFor += TickInterval
	}
	switch {
	case c.silentFor >= c.config.HangTimeout:
		c.health = Hung
	case c.failingFor >= c.config.HangTimeout:
		c.health = Failed
	}
}

// PrecedesSilence reports whether a request was sent at about the time of the application's latest response. The
// proxy uses it to find the requests that may have caused a hang. The application kept responding after the earlier
// requests, and was already silent before the later ones.
func (c Core) PrecedesSilence(sentAt time.Duration) bool {
	return (sentAt - c.respondedAt).Abs() <= silenceOnset
}

// Ready reports whether the proxy wants requests from load balancers, and keys from its peers.
func (c Core) Ready() bool { return c.phase == Serving && c.health == Healthy }

// StartsKeys reports whether the application can still be given a key.
func (c Core) StartsKeys() bool { return c.phase < Cutting }

// AwaitsExit reports whether a closed port means that the application is saving before it exits, and
// must keep its keys until then. At other times, it means that the application has lost its state.
func (c Core) AwaitsExit() bool { return c.config.Supervised && c.phase != Serving }

// CutsLast reports whether a shutdown postpones all cuts until just before it terminates the application.
//
// Without callbacks, only the application's exit proves that it has finished saving, so a key that was cut is not
// released before then. Cutting the key early would only make it unavailable for longer.
func (c Core) CutsLast() bool { return c.config.Supervised && !c.config.Callbacks }

// LoseSupervision records that the proxy will not learn when the application exits, although it has started it.
// That happens with a command such as "docker run", whose server is not one of its child processes.
func (c *Core) LoseSupervision() { c.config.Supervised = false }

// Cuts says when a key's connections were last cut. A time is [LongAgo] if that has never happened.
type Cuts struct {
	Any       time.Duration // the latest cut of any connection
	WebSocket time.Duration // the latest end of a WebSocket
}

// MayBeSaving reports whether a shutdown must keep a key until the application exits, even though the key has no
// connections left. That is so if one of its WebSockets closed during the shutdown, or less than a grace period
// before it. In a shutdown, many WebSockets close together, so the application has many keys to save, and can need
// more than the grace period.
func (c Core) MayBeSaving(cuts Cuts) bool {
	shuttingDown := c.phase != Serving
	graceOverlapsShutdown := cuts.WebSocket+c.config.GracePeriod > c.shutdownBeganAt
	return c.CutsLast() && shuttingDown && graceOverlapsShutdown
}

// ReleaseAt returns when a key that stops at now can be released, if the application has no callbacks. That is
// normally the end of the grace period after its latest cut, which may be in the past. [Never] means that the key
// is released only when the application exits.
func (c Core) ReleaseAt(cuts Cuts, now time.Duration) time.Duration {
	graceEnds := cuts.Any + c.config.GracePeriod
	cutByShutdown := c.CutsLast() && c.phase >= Cutting && now < graceEnds
	mayBeSaving := c.phase >= Draining && c.MayBeSaving(cuts)
	if cutByShutdown || mayBeSaving {
		return Never
	}
	return graceEnds
}
