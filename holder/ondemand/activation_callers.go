package ondemand

import (
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file admits callers to a key, and notices when they leave. A caller is code that uses the key, from
// [Replica.Resolve] until [Route.Done]. An [activation] is a key that is running on this replica.

// enterLocked adds a caller to key, if the key runs on this replica and admits callers now.
func (r *Replica[T]) enterLocked(key string) (a *activation[T], use *handover.Use, ok bool) {
	a = r.keys.active[key]
	if a == nil || !a.admitsLocked() {
		return nil, nil, false
	}
	use = a.usage.Begin(r.clock.Monotonic())
	a.usageChangedLocked()
	return a, use, true
}

// admitsLocked reports whether a new caller may enter. It may not while a drain holds back the callers of all keys,
// while this key holds them back to move or stop, or while its lease is fenced.
func (a *activation[T]) admitsLocked() bool {
	return !a.replica.drain.holdingBack && a.usage.Admits() && !a.fenced()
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

// usageChangedLocked must be called when a caller has entered or left.
func (a *activation[T]) usageChangedLocked() {
	a.replica.keys.idle.remove(a)
	a.advanceLocked() // a move may have been waiting for this
	if !a.usage.InUse() {
		a.noteUnusedLocked()
	}
}

// noteUnusedLocked starts the idle time of a key that has no callers, and lets a stop of that key proceed.
func (a *activation[T]) noteUnusedLocked() {
	r := a.replica
	if !r.listed.has(a.lease.Key()) { // the keys of Config.Keys run even without callers
		r.keys.idle.add(a, r.clock.Monotonic())
	}
	if a.stopping() {
		wakeup.Signal(a.lastCallerLeft)
	}
}

// cutCallers cancels the remaining callers, and waits until they are done.
func (a *activation[T]) cutCallers() {
	a.period.Load().cancel(ErrStopping)
	overdue := time.After(slowCaller)
	for a.inUse() {
		select {
		case <-a.lastCallerLeft:
		case <-overdue:
			a.replica.log.Warn("key is unavailable until its canceled callers return",
				"key", a.lease.Key(), "epoch", a.lease.Epoch())
		}
	}
}

func (a *activation[T]) inUse() bool {
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	return a.usage.InUse()
}
