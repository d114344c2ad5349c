package ondemand

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/holder/ondemand/internal/keystate"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// keyTable has the keys on a replica, which count toward MaxKeys. The replica's mutex guards it.
type keyTable[T any] struct {
	// Invariant: a key has at most one acquire or epoch at a time.
	byKey  map[string]*activation[T]
	counts [keystate.States]int

	provisional     map[*activation[T]]struct{} // the provisional keys that are starting or running
	idle            idleKeys[T]                 // the approved keys without callers
	idleProvisional idleKeys[T]
}

// update keeps the counts and the idle keys current, after a step of a key that was in the state from.
func (t *keyTable[T]) update(a *activation[T], from keystate.State) {
	state := a.life.State()
	t.counts[from]--
	t.counts[state]++
	if state != keystate.Starting && !state.Running() {
		delete(t.provisional, a)
	}
	idle := &t.idle
	if a.idle.provisional {
		idle = &t.idleProvisional
	}
	switch {
	case a.life.InUse() || state == keystate.Starting || state == keystate.Stopped:
		idle.remove(a)
	case a.idle.entry == nil && !a.replica.listed.has(a.key):
		idle.add(a, a.replica.clock.Monotonic())
	}
}

func (t *keyTable[T]) has(key string) bool { return t.byKey[key] != nil }

func (t *keyTable[T]) stopping() int {
	return t.counts[keystate.Stopping] + t.counts[keystate.Abandoned]
}

// staying counts the keys that are starting or running.
func (t *keyTable[T]) staying() int { return len(t.byKey) - t.stopping() }

func (t *keyTable[T]) running() int { return t.staying() - t.counts[keystate.Starting] }

func (r *Replica[T]) hasCapacityLocked() bool { return len(r.keys.byKey) < r.config.MaxKeys }

// reserveLocked adds key in the state Starting.
func (r *Replica[T]) reserveLocked(key string) *activation[T] {
	a := &activation[T]{replica: r, key: key, unused: make(chan struct{}, 1), stopped: make(chan struct{})}
	a.untilStop, a.markStopping = context.WithCancel(context.Background())
	a.life.StopWhenFenced = r.config.StopWhenFenced
	r.keys.byKey[key] = a
	if r.config.SpareKeys > 0 && !r.listed.has(key) {
		a.idle.provisional = true
		r.keys.provisional[a] = struct{}{}
	}
	r.keys.counts[keystate.Starting]++
	r.listed.keyReservedLocked(key)
	return a
}

// reserve counts key toward MaxKeys. If the replica is full, it makes room: it stops ("displaces") the key that has
// been idle the longest, and waits for that key's release. errPending means that the caller should try again.
// A provisional key takes a spare place, or displaces another provisional key.
//
// The wait is long enough for the application's stop hook to finish. If reserve gave up sooner, the caller's retry
// would find the replica still full, and displace a second key.
func (r *Replica[T]) reserve(key string) (*activation[T], error) {
	ctx, cancel := context.WithTimeout(r.untilShutdown, max(r.config.HookTimeout, lookupTimeout))
	defer cancel()
	r.mu.Lock()
	defer r.mu.Unlock()
	displaceable := &r.keys.idle
	if r.config.SpareKeys > 0 {
		displaceable = &r.keys.idleProvisional
	}
	for {
		switch {
		case r.config.Lifetime.Err() != nil:
			return nil, fmt.Errorf("%w: %v", errPending, context.Cause(r.config.Lifetime))
		case r.keys.has(key):
			return nil, fmt.Errorf("%w: this replica is still stopping or adopting it", errPending)
		case r.hasCapacityLocked():
			return r.reserveLocked(key), nil
		case r.keys.idle.empty() && r.keys.idleProvisional.empty():
			return nil, &lease.ExhaustedError{Resource: "keys in use on this replica", Limit: uint64(r.config.MaxKeys)}
		case len(r.keys.byKey)-r.config.MaxKeys < r.config.SpareKeys:
			return r.reserveLocked(key), nil
		case displaceable.empty():
			r.displaceExcessLocked() // all keys may have been in use when the last one was approved
			return nil, fmt.Errorf("%w: the spare places for new keys are in use", errPending)
		}

		displaced := displaceable.takeOldest()
		displaced.stopLocked(ReasonDisplaced)
		r.mu.Unlock()
		stopped := wakeup.Await(ctx, displaced.stopped)
		r.mu.Lock()
		if !stopped {
			return nil, fmt.Errorf("%w: the key that it displaces is still stopping", errPending)
		}
	}
}
