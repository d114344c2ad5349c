package ondemand

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// keyTable has the keys on a replica. The replica's mutex guards it. A key passes through these stages:
//
//	being acquired or started   in reserved
//	running                     in reserved and active
//	stopping                    in reserved and active, and counted in stopping
//	released                    in neither
type keyTable[T any] struct {
	// reserved has the keys that count toward MaxKeys. A key's channel is closed when it is removed.
	// Invariant: a key has at most one acquire or activation at a time.
	reserved map[string]chan struct{}
	active   map[string]*activation[T]
	stopping int // how many active keys admit no more callers
	idle     idleKeys[T]
}

func newKeyTable[T any]() keyTable[T] {
	return keyTable[T]{reserved: map[string]chan struct{}{}, active: map[string]*activation[T]{}}
}

// staying counts the keys that are starting or running, and not stopping.
func (t *keyTable[T]) staying() int { return len(t.reserved) - t.stopping }

func (r *Replica[T]) hasCapacityLocked() bool { return len(r.keys.reserved) < r.config.MaxKeys }

func (r *Replica[T]) reserveLocked(key string) {
	r.keys.reserved[key] = make(chan struct{})
	r.listed.keyReservedLocked(key) // counts the key if it is in Config.Keys
}

func (r *Replica[T]) unreserveLocked(key string) {
	close(r.keys.reserved[key])
	delete(r.keys.reserved, key)
	r.listed.keyUnreservedLocked(key)
	wakeup.Signal(r.placer.wake) // the placer may now move or take another key
}

// noteStoppingLocked records that a key admits no more callers, and withdraws any offer of it to a peer.
func (r *Replica[T]) noteStoppingLocked(a *activation[T], reason Reason) {
	r.keys.stopping++
	r.moves[reason]++
	r.placer.offers.withdraw(a)
}

// removeLocked removes a key that has stopped and was released.
func (r *Replica[T]) removeLocked(a *activation[T]) {
	delete(r.keys.active, a.lease.Key())
	r.keys.idle.remove(a)
	r.keys.stopping--
	r.unreserveLocked(a.lease.Key())
}

// reserve counts key toward MaxKeys. If the replica is full, it makes room: it stops ("displaces") the key that has
// been idle the longest, and waits for that key's release. errPending means that the caller should try again.
//
// The wait is long enough for the application's stop hook to finish. If reserve gave up sooner, the caller's retry
// would find the replica still full, and displace a second key.
func (r *Replica[T]) reserve(key string) error {
	ctx, cancel := context.WithTimeout(r.untilShutdown, max(r.config.HookTimeout, lookupTimeout))
	defer cancel()
	r.mu.Lock()
	defer r.mu.Unlock()
	for {
		switch {
		case r.keys.reserved[key] != nil:
			return fmt.Errorf("%w: this replica is still stopping or adopting it", errPending)
		case r.hasCapacityLocked():
			r.reserveLocked(key)
			return nil
		case r.keys.idle.empty():
			return &lease.ExhaustedError{Resource: "keys in use on this replica", Limit: uint64(r.config.MaxKeys)}
		}

		displaced := r.keys.idle.takeOldest()
		displaced.stopLocked(ReasonDisplaced)
		released := r.keys.reserved[displaced.lease.Key()]
		r.mu.Unlock()
		err := await(ctx, released)
		r.mu.Lock()
		if err != nil {
			return fmt.Errorf("%w: the key that it displaces is still stopping", errPending)
		}
	}
}
