package core

import (
	"time"
)

// This file tracks the proxy's shutdown, and decides when the lease of a stopped key can be released.
//
// The application may react to a cut by saving the key's state, and the next owner must not start before it has
// finished. The proxy has three ways to tell that it has:
//
//  1. A confirmation. With Config.Confirms, package proxy tells the application to stop the key, and waits until it
//     has, so this file does not.
//  2. The exit. Without callbacks, a shutdown can wait for the application to exit. That needs Config.Supervised: the
//     proxy runs the application as its child process. See exitIsOnlyProof and keepsUntilExit.
//  3. The grace period. In all other cases, the proxy assumes that Config.GracePeriod is enough. See graceEnds.

// Phase is a stage in the life of a proxy. It passes through them in order.
type Phase uint8

// The phases.
const (
	Serving  Phase = iota
	Leaving        // it reports that it is not ready, and serves until load balancers have noticed
	Draining       // it hands over its keys as their requests finish
	Cutting        // it starts no more keys, and cuts what is still open
	Exiting        // it waits for the application to exit
)

// Config holds the settings on which the decisions of a [Lifecycle] depend.
type Config struct {
	// GracePeriod is how long an application that confirms nothing has to save a key after a cut.
	GracePeriod time.Duration
	// Supervised means that the proxy runs the application, and so learns when it exits.
	Supervised bool
	// Confirms means that the application confirms each stop of a key, by responding to a callback or by exiting.
	Confirms bool
}

// Lifecycle knows how far a shutdown has got, and decides when keys can be released.
type Lifecycle struct {
	config          Config
	phase           Phase
	shutdownBeganAt time.Duration // when the phase became Leaving
}

// NewLifecycle returns the state of a proxy that is serving.
func NewLifecycle(config Config) Lifecycle { return Lifecycle{config: config} }

// Phase returns the current phase.
func (l Lifecycle) Phase() Phase { return l.phase }

// Enter advances to a later phase.
func (l *Lifecycle) Enter(phase Phase, now time.Duration) {
	if l.phase == Serving {
		l.shutdownBeganAt = now
	}
	l.phase = phase
}

// StartsKeys reports whether the application can still be given a key.
func (l Lifecycle) StartsKeys() bool { return l.phase < Cutting }

func (l Lifecycle) shuttingDown() bool { return l.phase != Serving }

// AwaitsExit reports whether the proxy is shutting down, and will see the application exit.
//
// Normally, an application that closes its port counts as failed, and the proxy stops serving its keys. But in a
// shutdown it may close the port while it is still saving. So if AwaitsExit is true, the application keeps its keys.
func (l Lifecycle) AwaitsExit() bool { return l.config.Supervised && l.shuttingDown() }

// exitIsOnlyProof reports whether the application's exit, and nothing else, can prove that it has finished saving.
func (l Lifecycle) exitIsOnlyProof() bool { return l.config.Supervised && !l.config.Confirms }

// CutsLast reports whether a shutdown postpones all cuts until just before it terminates the application. If a key that
// was cut must wait for the exit, cutting it early would only make it unavailable for longer.
func (l Lifecycle) CutsLast() bool { return l.exitIsOnlyProof() }

// LoseSupervision records that the proxy will not learn when the application exits, although it has started it.
// That happens with a command such as "docker run", whose server is not one of its child processes.
func (l *Lifecycle) LoseSupervision() { l.config.Supervised = false }

// Cuts says when a key's connections were last cut. A time is [LongAgo] if that has never happened.
type Cuts struct {
	Any       time.Duration // the latest cut of any connection
	WebSocket time.Duration // the latest end of a WebSocket; even an ordinary close by either side counts as a cut
}

// MayBeSaving reports whether a shutdown must keep a key until the application exits, because one of the key's
// WebSockets has closed recently. In a shutdown, many WebSockets close together, so the application has many keys to
// save, and can need more than the grace period.
//
// For example, with a grace period of 2 s and a shutdown that begins at 10 s, it is true if a WebSocket of the key has
// closed at any time after 8 s.
func (l Lifecycle) MayBeSaving(cuts Cuts) bool {
	graceOverlapsShutdown := cuts.WebSocket+l.config.GracePeriod > l.shutdownBeganAt
	return l.exitIsOnlyProof() && l.shuttingDown() && graceOverlapsShutdown
}

// ReleaseAt returns when a key that stops at now can be released, if the application has no callbacks. That is either
// the end of the grace period after the key's latest cut, which may be in the past, or [Never], which means at the
// application's exit. Without Config.Supervised, it is always the former. With it:
//
//	Phase             The key's cuts                         Released
//	Serving, Leaving  any                                    after the grace period
//	Draining          a recent WebSocket (MayBeSaving)       at the exit
//	Draining          any other                              after the grace period
//	Cutting, Exiting  a recent WebSocket (MayBeSaving)       at the exit
//	Cutting, Exiting  any other, within its grace period     at the exit
//	Cutting, Exiting  any other, with its grace period over  at once
//
// The grace period is too short when the application has many keys to save at once. In Draining, the shutdown has cut
// nothing yet, and only WebSockets close in such numbers. In Cutting, it cuts all open connections together, so a
// recent cut of any kind counts.
func (l Lifecycle) ReleaseAt(cuts Cuts, now time.Duration) time.Duration {
	if l.keepsUntilExit(cuts, now) {
		return Never
	}
	return l.graceEnds(cuts)
}

func (l Lifecycle) graceEnds(cuts Cuts) time.Duration { return cuts.Any + l.config.GracePeriod }

// keepsUntilExit reports whether a key that stops at now is released only when the application exits.
func (l Lifecycle) keepsUntilExit(cuts Cuts, now time.Duration) bool {
	switch {
	case !l.exitIsOnlyProof() || l.phase < Draining:
		return false
	case l.phase == Draining:
		return l.MayBeSaving(cuts)
	default: // the shutdown has cut what was still open
		recentlyCut := now < l.graceEnds(cuts)
		return recentlyCut || l.MayBeSaving(cuts)
	}
}
