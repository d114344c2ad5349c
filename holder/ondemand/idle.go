package ondemand

import (
	"container/list"
	"time"
)

// idleKeys has the keys without callers. Such a key stops after IdleTimeout, or earlier if the replica is full. The
// replica's mutex guards it.
type idleKeys[T any] struct {
	order list.List // of *activation[T], longest idle first
}

// idleState is an activation's part of [idleKeys].
type idleState struct {
	entry *list.Element // nil if the key is not idle
	since time.Duration

	provisional bool          // see [Config.SpareKeys]
	startTook   time.Duration // set before the key is served
}

func (k *idleKeys[T]) empty() bool { return k.order.Len() == 0 }

func (k *idleKeys[T]) add(a *activation[T], now time.Duration) {
	a.idle.entry = k.order.PushBack(a)
	a.idle.since = now
}

// remove marks a as not idle. It is idempotent.
func (k *idleKeys[T]) remove(a *activation[T]) {
	if a.idle.entry != nil {
		k.order.Remove(a.idle.entry)
		a.idle.entry = nil
	}
}

// takeOldest removes the key that has been idle longest from the list, and returns it for the caller to stop. It
// leaves the key's idleState as it is.
func (k *idleKeys[T]) takeOldest() *activation[T] {
	return k.order.Remove(k.order.Front()).(*activation[T])
}

// stopIfIdle enforces IdleTimeout, and returns the time until the next check.
func (a *activation[T]) stopIfIdle() time.Duration {
	r := a.replica
	r.mu.Lock()
	defer r.mu.Unlock()
	left, reason := r.config.IdleTimeout, ReasonIdle
	if a.idle.provisional {
		// The caller may have given up on a slow start. Its retry must not have to wait for another.
		left, reason = min(left, provisionalIdle+a.idle.startTook), ReasonRejected
	}
	if a.idle.entry != nil {
		left -= r.clock.Monotonic() - a.idle.since
	}
	if left <= 0 {
		a.stopLocked(reason)
	}
	return left
}
