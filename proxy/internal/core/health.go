package core

import (
	"time"
)

// This file decides whether the application is healthy. The proxy sends it a health check at every tick. The
// application is "silent" while it sends nothing at all, on any connection, and has hung if that lasts too long.

// silenceOnset is how precisely the proxy knows when a silence began: it sends a health check once per tick, and
// notices the response at the next tick. A request that was sent this close to the application's latest response is a
// possible cause of the silence.
const silenceOnset = 2 * TickInterval

// Health is what the proxy knows about its application.
type Health uint8

// The states of health.
const (
	Starting Health = iota // it has never passed a check, which may take any time
	Healthy
	Failing // two checks in a row have failed, and no two have passed since
	Hung    // it has not responded to anything for the hang timeout
)

// Monitor decides whether one run of the application has hung or failed.
type Monitor struct {
	hangTimeout time.Duration

	health      Health
	lastFailed  bool          // the latest check
	respondedAt time.Duration // the latest tick that saw a response
	silentFor   time.Duration // how long the application has sent nothing
}

// NewMonitor returns the monitor of an application that is starting, and may later be silent for hangTimeout.
func NewMonitor(hangTimeout time.Duration) Monitor { return Monitor{hangTimeout: hangTimeout} }

// Health returns the state of the application.
func (m Monitor) Health() Health { return m.health }

// Silent reports whether the application has missed a health check, and has sent nothing else.
func (m Monitor) Silent() bool { return m.silentFor >= silenceOnset }

// CheckPassed records a successful health check.
func (m *Monitor) CheckPassed() {
	if m.health != Failing || !m.lastFailed {
		m.health = Healthy
	}
	m.lastFailed = false
	m.silentFor = 0
}

// CheckFailed records a failed health check. One that is only queued behind other requests has not failed.
func (m *Monitor) CheckFailed() {
	if m.health == Healthy && m.lastFailed {
		m.health = Failing
	}
	m.lastFailed = true
}

// Activity is what the application has done since the previous tick.
type Activity struct {
	// Responded means that it has sent anything, on any connection.
	Responded bool
	// OldestBlocked is when the oldest blocked request was sent to the application, or Never if there is none. A
	// request is blocked while it waits for a slow client.
	OldestBlocked time.Duration
}

// Tick updates the health once per TickInterval. Time in which a slow client explains the silence does not count.
func (m *Monitor) Tick(now time.Duration, a Activity) {
	if m.health == Starting {
		return
	}
	switch {
	case a.Responded:
		m.silentFor = 0
		m.respondedAt = now
	case !m.waitsForClient(a):
		m.silentFor += TickInterval
	}

	if m.silentFor >= m.hangTimeout {
		m.health = Hung
	}
}

// waitsForClient reports whether a slow client explains the silence, as it does if it occupies the application's only
// thread. Its request must be old enough to have caused the silence.
//
// For example, the last response was at 10 s. A slow upload that began at 9 s excuses the silence. One that
// began at 20 s does not, or a steady supply of slow uploads would hide a real hang forever.
func (m Monitor) waitsForClient(a Activity) bool {
	return a.OldestBlocked <= m.respondedAt+silenceOnset
}
