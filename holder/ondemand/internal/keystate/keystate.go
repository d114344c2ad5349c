// Package keystate is the life cycle of one key on one replica. It has no locks, clocks or I/O: package ondemand tells
// a [Key] what happens, and acts on its [State]. That package's comment defines the terms.
//
//	Starting ─► Serving ─► Draining ⇄ Holding ─► Stopping ─► Stopped
//	               ▲ │        │          │          ▲
//	               │ ▼        ▼          ▼          │
//	               └───────── Fenced ───────────────┘
//
// A key that is idle or displaced goes straight to Stopping, and one whose start fails to Stopped. Any state leads to
// Abandoned, and from there to Stopped. move.go decides when a move takes its next step.
//
// All times are readings of one monotonic clock.
package keystate

import (
	"container/list"
	"time"
)

// State is a stage in the life of a key.
type State uint8

// The states.
const (
	Starting  State = iota // its lease is being acquired, or its start hook runs
	Serving                // it admits callers
	Draining               // it has to move, and serves until it can
	Holding                // it admits no callers, while its requests finish
	Fenced                 // its lease is not held, but may resume
	Stopping               // its callers are cut, its stop hook runs, and then its lease is released
	Abandoned              // like Stopping, but its lease is not released
	Stopped                // the replica can start it again
	States                 // the number of states
)

// Admits reports whether a key takes new callers.
func (s State) Admits() bool { return s == Serving || s == Draining }

// Responds reports whether a key lets its callers continue. On leaving these states, it cuts them.
func (s State) Responds() bool { return s.Admits() || s == Holding }

// Running reports whether a key has started, and has not begun to stop.
func (s State) Running() bool { return s.Responds() || s == Fenced }

// Key is the state of one key, with its callers. The zero value is starting. An event that does not apply to the
// current state has no effect. A Key must not be copied.
type Key struct {
	// StopWhenFenced makes a fence lead to Stopping.
	StopWhenFenced bool

	state  State
	fences int     // how often the key was fenced
	move   *moving // nil unless the key has to move; it outlasts a fence

	requests list.List // of *Use, oldest first
	streams  int
	// overlapsUntil is in the future if the key has recently had several long requests at once; see [Key.Cost].
	overlapsUntil time.Duration
}

// State returns the current state.
func (k *Key) State() State { return k.state }

// MayRespond reports whether the caller u may still act for the key. One that a fence has cut stays cut, even if the
// key resumes.
func (k *Key) MayRespond(u *Use) bool { return k.state.Responds() && u.fences == k.fences }

// Serve records that the key has started, or that its lease has resumed.
func (k *Key) Serve() {
	switch {
	case k.state != Starting && k.state != Fenced:
	case k.move != nil:
		k.state = Draining
	default:
		k.state = Serving
	}
}

// Fence records that the lease is not held.
func (k *Key) Fence() {
	switch {
	case !k.state.Responds():
	case k.StopWhenFenced:
		k.state = Stopping
	default:
		k.state = Fenced
		k.fences++
	}
}

// Stop stops the key regardless of its callers.
func (k *Key) Stop() {
	if k.state.Running() {
		k.state = Stopping
	}
}

// Abandon records that nobody can tell any more when the work on the key has ended.
func (k *Key) Abandon() {
	if k.state != Stopped {
		k.state = Abandoned
	}
}

// Finish records that the replica is done with the key.
func (k *Key) Finish() { k.state = Stopped }
