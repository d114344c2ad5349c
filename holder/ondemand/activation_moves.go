package ondemand

import (
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file tracks the callers of an [activation], which is a key that runs on this replica, and stops the key when it
// has to move to another. A "caller" is a request or a stream that is using the key. To "cut" it is to cancel its
// context.
//
// a.usage, a [handover.Key], counts the callers and decides when to stop. A move takes it through these phases:
//
//	Serving  No move is in progress.
//	Waiting  The key keeps serving until its long requests have finished.
//	Holding  New callers are held back while the short requests finish.
//	Stopped  The remaining callers must be cut.
//
// The methods here report each event to a.usage, and act on the resulting phase.

// enterLocked adds a caller, and returns the record of its use of the key. It returns nil if the key admits no
// callers now. It also does so if a is nil, which stands for a key that does not run here.
func (a *activation[T]) enterLocked() *handover.Use {
	if a == nil {
		return nil
	}
	// At a shutdown, [Replica.Cut] needs a moment when no key has a request. It sets drain.holdingBack to keep new
	// callers out of all keys meanwhile.
	if a.replica.drain.holdingBack || !a.usage.Admits() || a.fenced() {
		return nil
	}
	use := a.usage.Begin(a.replica.clock.Monotonic())
	a.usageChangedLocked()
	return use
}

// route returns what a caller needs after enterLocked() has admitted it: the key's lease and state, and a context that
// a fence cancels. If the lease is not held, it removes the caller again, and returns errPending, on which
// [Replica.Resolve] retries.
func (a *activation[T]) route(use *handover.Use) (*Route[T], error) {
	route := &Route[T]{Lease: a.lease, State: &a.state, Context: a.period.Load().ctx, local: a, use: use}
	if !a.lease.Held() || route.Context.Err() != nil {
		route.Done()
		return nil, fmt.Errorf("%w: %v", errPending, context.Cause(route.Context))
	}
	return route, nil
}

// usageChangedLocked must be called when a caller has entered or left. It continues any move, and updates the replica's
// list of idle keys, from which keys are stopped after IdleTimeout or to make room. The keys of [Config.Keys]
// (r.listed) must keep running, so they never count as idle.
func (a *activation[T]) usageChangedLocked() {
	r := a.replica
	if a.idleEntry != nil {
		r.idle.Remove(a.idleEntry)
		a.idleEntry = nil
	}

	a.advanceLocked()
	if a.usage.InUse() {
		return
	}
	if !r.listed.has(a.lease.Key()) {
		a.idleEntry = r.idle.PushBack(a)
		a.idleSince = r.clock.Monotonic()
	}
	if a.admitting.Err() != nil { // the key is stopping, and its goroutine waits for the last caller
		wakeup.Signal(a.lastCallerLeft)
	}
}

// movableLocked reports whether the key is neither moving, stopping nor fenced.
func (a *activation[T]) movableLocked() bool {
	return a.usage.Phase() == handover.Serving && !a.fenced()
}

// moveLocked stops the key as soon as its callers allow.
func (a *activation[T]) moveLocked(reason Reason, m handover.Move) {
	a.reason = reason
	a.usage.Move(m)
	a.advanceLocked()
}

// advanceLocked lets a move enter its next phase, if the callers or the time allow. It stops the key at the last phase,
// and otherwise sets a timer for when to look again.
func (a *activation[T]) advanceLocked() {
	if a.timer != nil {
		a.timer.Stop()
	}
	if a.usage.Phase() == handover.Serving {
		return
	}
	now := a.replica.clock.Monotonic()
	next := a.usage.Advance(now)
	if a.usage.Phase() == handover.Stopped {
		a.stopLocked(a.reason)
	} else if next != handover.Never {
		a.timer = time.AfterFunc(next-now, a.advance)
	}
}

func (a *activation[T]) advance() {
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	a.advanceLocked()
}

// stopLocked makes [activation.run] cut the callers and stop the key. It does so by canceling the context a.admitting,
// after which further calls have no effect.
func (a *activation[T]) stopLocked(reason Reason) {
	r := a.replica
	if a.admitting.Err() != nil {
		return
	}
	if n := a.usage.Requests(); n > 0 && !a.fenced() {
		r.log.Warn("cutting requests that did not finish before their key had to move",
			"key", a.lease.Key(), "requests", n, "reason", reason)
	}
	a.usage.Stop()
	a.stopAdmitting(ErrStopping)
	r.stopping++
	r.moves[reason]++           // for the metrics
	r.placer.offers.withdraw(a) // if the key was offered to a peer, that offer is finished
}
