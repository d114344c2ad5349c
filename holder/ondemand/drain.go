package ondemand

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
)

// A drain gives up all keys of a replica. The methods here record a [drainPlan], and wait. The [placer] meanwhile
// offers the keys to peers, and gives each a [handover.Move], which says how long it may wait for its requests.
//
// For example, with a DrainTimeout of 15 s, an idle key moves as soon as a peer takes it. A key with a long download
// keeps serving until that ends. After 15 s, the download is canceled, or "cut".

// drainPlan says how a draining replica gives up its keys. Its deadlines are readings of the replica's monotonic
// clock. The replica's mutex guards it.
type drainPlan[T any] struct {
	// peerSearchDeadline is when the placer stops offering keys to peers, and gives up the rest without a successor.
	peerSearchDeadline time.Duration
	// deadline is when keys stop waiting for their long requests.
	deadline time.Duration
	// lateKeyTimeout is how long a "late" key waits for its long requests. Such a key starts here during the drain,
	// because it has callers and no peer takes it. If it starts 14 s into a drain of 15 s, the deadline above would
	// leave its requests only 1 s, so this timeout counts from the key's own start.
	lateKeyTimeout time.Duration
	// keep is the function that was passed to [Replica.HandOver], and becomes the Keep of each move. It is nil except
	// between HandOver and Cut.
	keep func(*T) bool
	// holdingBack makes all keys hold back new callers, while [Replica.Cut] looks for a moment without requests.
	holdingBack bool
}

// moveFor returns the move for a key that the replica had when the drain began.
func (d drainPlan[T]) moveFor(a *activation[T]) handover.Move {
	m := handover.Move{Deadline: d.deadline}
	if d.keep != nil {
		m.Keep = func() bool { return d.keep(&a.state) }
	}
	return m
}

// moveFromNow returns a move whose timeout counts from now, and not from the beginning of the drain.
func (d drainPlan[T]) moveFromNow(a *activation[T], now time.Duration) handover.Move {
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
	// Leave half of the time for stopping the keys.
	r.drain.peerSearchDeadline = min(r.drain.peerSearchDeadline, now+retry.TimeLeft(ctx)/2)
	r.markDraining() // cancels r.untilDrain
}

// setKeepLocked replaces the plan's keep function, also for the keys that are already moving. Those gain no time,
// because the earlier of two deadlines applies.
func (r *Replica[T]) setKeepLocked(keep func(*T) bool) {
	r.drain.keep = keep
	for _, a := range r.keys.active {
		moving := a.usage.Phase() != handover.Serving
		if moving && a.workErr == nil { // a key whose work has failed must stop, whatever keep returns
			a.moveLocked(ReasonDrain, r.drain.moveFromNow(a, r.clock.Monotonic()))
		}
	}
}

// Drain hands each key to the replica with the fewest, or releases it if none takes it. A key is served
// until it moves, and callers that outlast [Config.DrainTimeout] are cut. Drain returns when all keys
// are released, or with the cause of ctx, in which case draining continues.
//
// [Replica.Resolve] keeps working, so that requests that still arrive do not fail. From now on, it starts a free key
// here only if no other replica takes it, and gives it up again after serving the callers that were waiting.
func (r *Replica[T]) Drain(ctx context.Context) error {
	r.mu.Lock()
	r.ensureDrainingLocked(ctx)
	r.setKeepLocked(nil)
	r.placer.drainNowLocked()
	lookups := maps.Clone(r.lookups)
	r.mu.Unlock()
	// A lookup, by which Resolve finds a key's owner, may end by starting the key here, so wait for those first.
	for key, q := range lookups {
		if err := await(ctx, q.done); err != nil {
			return fmt.Errorf("drain: %q is still starting: %w", key, err)
		}
	}

	r.mu.Lock()
	reserved := maps.Clone(r.keys.reserved)
	r.mu.Unlock()
	// Each key that is starting, running or stopping has a channel, which is closed after its release.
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
