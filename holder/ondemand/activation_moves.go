package ondemand

import (
	"time"

	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
)

// moveState is what an [activation] needs to leave this replica. Its [handover.Key], a.usage, decides when the callers
// allow that, and the methods below carry the decision out.
type moveState struct {
	reason    Reason
	timer     *time.Timer   // fires at the next step of the move, or is nil
	restUntil time.Duration // until then balancing skips the key, because a peer has declined it
}

// movableLocked reports whether the key is neither moving, stopping nor fenced.
func (a *activation[T]) movableLocked() bool {
	return a.usage.Phase() == handover.Serving && !a.fenced()
}

// moveLocked stops the key as soon as its callers allow.
func (a *activation[T]) moveLocked(reason Reason, m handover.Move) {
	a.move.reason = reason
	a.usage.Move(m)
	a.advanceLocked()
}

// stayLocked cancels any move, and exempts the key from balancing for restTime.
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
	next := a.usage.Advance(now)
	if a.usage.Phase() == handover.Stopped {
		a.stopLocked(a.move.reason)
	} else if next != handover.Never {
		a.move.timer = time.AfterFunc(next-now, a.advance)
	}
}

func (a *activation[T]) advance() {
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	a.advanceLocked()
}

// stopLocked makes [activation.run] cut the callers and stop the key. Further calls have no effect.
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
