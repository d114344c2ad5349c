package ondemand

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
)

// A drain gives up all keys of a replica, usually before a shutdown. For example, with a DrainTimeout of 15 s, an idle
// key moves as soon as another replica, a "peer", takes it. A key with a long download keeps serving until the download
// ends. After 15 s, the download is canceled, or "cut".
//
// The methods here only set the time limits, in a [drainPlan], and wait. The [placer] offers the keys to peers.

// drainPlan says how a draining replica gives up its keys. Its deadlines are readings of the replica's monotonic
// clock. The replica's mutex guards it.
type drainPlan[T any] struct {
	// peerSearchDeadline is when the placer stops offering keys to peers, and gives up the rest without a successor.
	peerSearchDeadline time.Duration
	// deadline is when keys stop waiting for their long requests.
	deadline time.Duration
	// lateKeyTimeout is how long a "late" key waits for its long requests, counted from its own start. A late key starts
	// here during the drain, because it has requests and no peer takes it. With deadline, a key that starts 14 s into a
	// drain of 15 s would leave its requests only 1 s.
	lateKeyTimeout time.Duration

	// The remaining fields are for a drain in two steps, [Replica.HandOver] and [Replica.Cut]; see drain_cut.go.

	// keep reports whether a key must keep serving until Cut. It is the argument of HandOver, and nil at other times.
	keep func(*T) bool
	// holdingBack makes new requests to all keys wait, while Cut looks for a moment with none in progress.
	holdingBack bool
}

// moveFor returns the "move" of the key a, which says how long the key may wait for its requests before it stops.
func (d drainPlan[T]) moveFor(a *activation[T]) handover.Move {
	m := handover.Move{Deadline: d.deadline}
	if d.keep != nil {
		m.Keep = func() bool { return d.keep(&a.state) }
	}
	return m
}

// moveForLateKey is like moveFor, but the key gets lateKeyTimeout from now, instead of the drain's deadline.
func (d drainPlan[T]) moveForLateKey(a *activation[T], now time.Duration) handover.Move {
	m := d.moveFor(a)
	m.Deadline = now + d.lateKeyTimeout
	return m
}

func newDrainPlan[T any](now, timeout time.Duration) drainPlan[T] {
	return drainPlan[T]{peerSearchDeadline: now + timeout, deadline: now + timeout, lateKeyTimeout: timeout}
}

// ensureDrainingLocked marks the replica as draining, and gives it a plan that fits into the time that ctx has left.
func (r *Replica[T]) ensureDrainingLocked(ctx context.Context) {
	now := r.clock.Monotonic()
	if !r.draining() {
		r.drain = newDrainPlan[T](now, r.config.DrainTimeout)
	}
	halfway := now + retry.TimeLeft(ctx)/2 // the other half is for stopping the keys
	r.drain.peerSearchDeadline = min(r.drain.peerSearchDeadline, halfway)
	r.markDraining() // cancels r.untilDrain
}

// setKeepLocked replaces the plan's keep function, and passes it on to the keys that are already moving.
func (r *Replica[T]) setKeepLocked(keep func(*T) bool) {
	r.drain.keep = keep
	for _, a := range r.keys.active {
		moving := a.usage.Phase() != handover.Serving
		mustStop := a.workErr != nil // its work has failed, so keep does not apply
		if moving && !mustStop {
			// This gives the key no more time, because a key keeps the earlier of its old and its new deadline.
			move := r.drain.moveForLateKey(a, r.clock.Monotonic())
			a.moveLocked(ReasonDrain, move)
		}
	}
}

// Drain hands each key to the replica with the fewest keys, or releases it if no replica takes it. A key is
// served until it moves, and callers that outlast [Config.DrainTimeout] are canceled. Drain returns when all
// keys are released. If ctx ends first, it returns the cause, and draining continues.
//
// [Replica.Resolve] keeps working, so that requests that still arrive do not fail. From now on, it starts a free key
// here only if no other replica takes it, and gives the key up again after serving the callers that were waiting.
func (r *Replica[T]) Drain(ctx context.Context) error {
	r.mu.Lock()
	r.ensureDrainingLocked(ctx)
	r.setKeepLocked(nil)
	r.placer.drainNowLocked()
	lookups := maps.Clone(r.lookups)
	r.mu.Unlock()

	// Resolve may be looking up the owners of some keys. A lookup can end by starting its key here, so wait for the
	// lookups first.
	for key, q := range lookups {
		if err := await(ctx, q.done); err != nil {
			return fmt.Errorf("drain: %q is still starting: %w", key, err)
		}
	}
	return r.awaitAllReleased(ctx)
}

// awaitAllReleased waits for the release of each key that is starting, running or stopping.
func (r *Replica[T]) awaitAllReleased(ctx context.Context) error {
	r.mu.Lock()
	reserved := maps.Clone(r.keys.reserved)
	r.mu.Unlock()
	for key, released := range reserved {
		if err := await(ctx, released); err != nil {
			return fmt.Errorf("drain: %q is still stopping: %w", key, err)
		}
	}
	return nil
}

// DrainTimeLeft returns how much of [Config.DrainTimeout] remains since the drain began, or all of it if none has. For
// example, the proxy waits that long for its requests that belong to no key.
func (r *Replica[T]) DrainTimeLeft() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.draining() {
		return r.config.DrainTimeout
	}
	return max(0, r.drain.deadline-r.clock.Monotonic())
}
