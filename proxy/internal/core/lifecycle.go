package core

import (
	"time"
)

// To "cut" is to close a connection to the application that is still in use, such as a WebSocket. The application
// may react by saving the key's state, and the key must not be released before it has finished. With callbacks, the
// application confirms that. Without them, the proxy waits for a grace period, or for the application to exit. It can
// see the exit only if it runs the application itself (Config.Supervised).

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

// lifecycle knows how far a shutdown has got, and decides when keys can be released.
type lifecycle struct {
	config          Config
	phase           Phase
	shutdownBeganAt time.Duration // when the phase became Leaving
}

// Phase returns the current phase.
func (l lifecycle) Phase() Phase { return l.phase }

// Enter advances to a later phase.
func (l *lifecycle) Enter(phase Phase, now time.Duration) {
	if l.phase == Serving {
		l.shutdownBeganAt = now
	}
	l.phase = phase
}

// StartsKeys reports whether the application can still be given a key.
func (l lifecycle) StartsKeys() bool { return l.phase < Cutting }

// AwaitsExit reports whether the proxy is shutting down, and will see the application exit. The application may then
// close its port while it is still saving, so it keeps its keys. At other times, a closed port means that the
// application has lost its state.
func (l lifecycle) AwaitsExit() bool { return l.config.Supervised && l.phase != Serving }

// CutsLast reports whether a shutdown postpones all cuts until just before it terminates the application.
//
// Without callbacks, only the application's exit proves that it has finished saving, so a key that was cut is not
// released before then. Cutting the key early would only make it unavailable for longer.
func (l lifecycle) CutsLast() bool { return l.config.Supervised && !l.config.Callbacks }

// LoseSupervision records that the proxy will not learn when the application exits, although it has started it.
// That happens with a command such as "docker run", whose server is not one of its child processes.
func (l *lifecycle) LoseSupervision() { l.config.Supervised = false }

// Cuts says when a key's connections were last cut. A time is [LongAgo] if that has never happened.
type Cuts struct {
	Any       time.Duration // the latest cut of any connection
	WebSocket time.Duration // the latest end of a WebSocket
}

// MayBeSaving reports whether a shutdown must keep a key until the application exits, even though the key has no
// connections left. That is so if one of its WebSockets closed during the shutdown, or less than a grace period
// before it. In a shutdown, many WebSockets close together, so the application has many keys to save, and can need
// more than the grace period.
func (l lifecycle) MayBeSaving(cuts Cuts) bool {
	shuttingDown := l.phase != Serving
	graceOverlapsShutdown := cuts.WebSocket+l.config.GracePeriod > l.shutdownBeganAt
	return l.CutsLast() && shuttingDown && graceOverlapsShutdown
}

// ReleaseAt returns when a key that stops at now can be released, if the application has no callbacks. That is
// normally the end of the grace period after its latest cut, which may be in the past. [Never] means that the key
// is released only when the application exits.
func (l lifecycle) ReleaseAt(cuts Cuts, now time.Duration) time.Duration {
	graceEnds := cuts.Any + l.config.GracePeriod
	switch {
	case !l.CutsLast() || l.phase < Draining: // no key waits for the exit
		return graceEnds
	case l.MayBeSaving(cuts):
		return Never
	case l.phase >= Cutting && now < graceEnds: // the shutdown has just cut the key
		return Never
	default:
		return graceEnds
	}
}
