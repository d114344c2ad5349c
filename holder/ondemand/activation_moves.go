package ondemand

import (
	"time"

	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
)

// This file moves a key off this replica, for example for balance or at a shutdown. An [activation] is a key that runs
// here, and its callers are the requests and streams that use it.
//
// A move gives the callers time to finish. a.usage, a [handover.Key], tracks them and decides the move's phase:
//
//	Serving  There is no move.
//	Waiting  The key has to move, but serves until its long requests have finished.
//	Holding  New requests are held back, while the short ones finish.
//	Stopped  The remaining callers are canceled ("cut"), and the key stops.
//
// a.usage has no clock or timer, so the methods below drive it. The Locked methods require the replica's mutex.

// moveState is the part of an [activation] that concerns its moves.
type moveState struct {
	reason Reason
	timer  *time.Timer // calls advance when the phase can next change, or is nil
	// restUntil is the time until which balancing skips the key, because another replica has declined to take it.
	restUntil time.Duration
}

// movableLocked reports whether the key is neither moving, stopping nor fenced.
func (a *activation[T]) movableLocked() bool {
	return a.usage.Phase() == handover.Serving && !a.fenced()
}

// moveLocked begins a move. m says how long it waits for the callers.
func (a *activation[T]) moveLocked(reason Reason, m handover.Move) {
	a.move.reason = reason
	a.usage.Move(m)
	a.advanceLocked()
}

// stayLocked is called when another replica has declined to take the key. It cancels any move, and exempts the key from
// balancing for restTime.
func (a *activation[T]) stayLocked() {
	a.usage.Stay()
	a.move.restUntil = a.replica.clock.Monotonic() + restTime
}

// advanceLocked lets a move enter its next phase, if the callers or the time allow. It stops the key at the last phase,
// and otherwise sets a timer for when to look again.
func (a *activation[T]) advanceLocked() {
	if a.move.timer != nil {
		a.move.timer.Stop()
	}
	if a.usage.Phase() == handover.Serving {
		return
	}
	now := a.replica.clock.Monotonic()
	nextStepAt := a.usage.Advance(now)
	if a.usage.Phase() == handover.Stopped {
		a.stopLocked(a.move.reason)
	} else if nextStepAt != handover.Never {
		a.move.timer = time.AfterFunc(nextStepAt-now, a.advance)
	}
}

func (a *activation[T]) advance() {
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	a.advanceLocked()
}

// stopLocked signals the key's goroutine, [activation.run], to cut the callers and stop the key. Further calls have no
// effect.
func (a *activation[T]) stopLocked(reason Reason) {
	r := a.replica
	if a.stopping() {
		return
	}
	if n := a.usage.Requests(); n > 0 && !a.fenced() {
		r.log.Warn("cutting requests that did not finish before their key had to move",
			"key", a.lease.Key(), "requests", n, "reason", reason)
	}
	a.usage.Stop()
	a.markStopping(ErrStopping)
	r.noteStoppingLocked(a, reason)
}

// stopping reports whether stopLocked was called.
func (a *activation[T]) stopping() bool { return a.untilStop.Err() != nil }
