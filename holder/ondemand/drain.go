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
// offers the keys to peers, and gives each key its order to move, a [handover.Move].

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
	// keep is the function that was passed to [Replica.HandOver], and becomes the Keep of each order. It is nil except
	// between HandOver and Cut.
	keep func(*T) bool
	// holdingBack makes all keys hold back new callers, while [Replica.Cut] looks for a moment without requests.
	holdingBack bool
}

// orderFor returns the order for a key that the replica had when the drain began.
func (d drainPlan[T]) orderFor(a *activation[T]) handover.Move {
	m := handover.Move{Deadline: d.deadline}
	if d.keep != nil {
		m.Keep = func() bool { return d.keep(&a.state) }
	}
	return m
}

// orderFromNow returns an order whose timeout counts from now, and not from the beginning of the drain.
func (d drainPlan[T]) orderFromNow(a *activation[T], now time.Duration) handover.Move {
	m := d.orderFor(a)
	m.Deadline = now + d.lateKeyTimeout
	return m
}

// planDrainLocked marks the replica as draining. Only its first call creates the plan. Every call limits the search for
// peers to half of the time that ctx has left, which leaves the rest for stopping the keys.
func (r *Replica[T]) planDrainLocked(ctx context.Context) {
	now := r.clock.Monotonic()
	timeout := r.config.DrainTimeout
	if !r.draining() {
		r.drain = drainPlan[T]{
			peerSearchDeadline: now + timeout,
			deadline:           now + timeout,
			lateKeyTimeout:     timeout,
		}
	}
	r.drain.peerSearchDeadline = min(r.drain.peerSearchDeadline, now+retry.TimeLeft(ctx)/2)
	r.markDraining() // cancels r.untilDrain
}

// beginDrainLocked plans the drain, and starts to move keys. A later call replaces the keep function.
func (r *Replica[T]) beginDrainLocked(ctx context.Context, keep func(*T) bool) {
	r.planDrainLocked(ctx)
	r.drain.keep = keep
	for _, a := range r.keys.active {
		// A key that is already moving needs the new keep function. It gains no time, because the earlier deadline
		// applies. But keep() must not prevent a key whose work has failed from stopping.
		if a.usage.Phase() != handover.Serving && a.workErr == nil {
			a.moveLocked(ReasonDrain, r.drain.orderFromNow(a, r.clock.Monotonic()))
		}
	}
	// Tell the peers that this replica takes no more keys, and see which of them do.
	r.placer.group.Publish()
	r.placer.updatePeersLocked()
	// Begin without waiting for the placer's next tick. "Busy" keys, which cannot stop yet, get their orders now, so
	// that they do not miss a gap between two long requests. drainLocked() offers a first batch of the others.
	r.placer.drainBusyKeysLocked()
	r.placer.drainLocked()
}

// Drain hands each key to the replica with the fewest, or releases it if none takes it. A key is served
// until it moves, and callers that outlast [Config.DrainTimeout] are cut. Drain returns when all keys
// are released, or with the cause of ctx, in which case draining continues.
//
// [Replica.Resolve] keeps working, so that requests that still arrive do not fail. From now on, it starts a free key
// here only if no other replica takes it, and gives it up again after serving the callers that were waiting.
func (r *Replica[T]) Drain(ctx context.Context) error {
	r.mu.Lock()
	r.beginDrainLocked(ctx, nil)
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
