package ondemand

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
)

// This file has the methods that make a replica give up its keys. They record a [drainPlan], and wait. The placer's
// loop does the work in the background, by offering the keys to peers; see drain_moves.go.
//
// Each key in r.active eventually gets an "order" to move, a [handover.Move] with a deadline. The key keeps serving
// while it has a long request, which is one that has run for over half a second. It then holds back new callers,
// lets the short requests finish, and stops. At the deadline, it stops waiting for long requests, and cuts them.
// The key's usage field tracks those requests, and the phase of the move.

// Mode is the part that a replica takes in placement. In every mode, it serves the keys that it has,
// and starts a free key that no other replica takes.
type Mode uint8

// The modes.
const (
	ModeNormal     Mode = iota
	ModeCordoned        // it attracts no keys, and moves none for balance
	ModeEvacuating      // it also moves its keys to replicas in normal mode, at the pace of balancing
)

// SetMode changes the mode, for example before a shutdown or while a dependency fails. Unlike a drain,
// it can be undone.
func (r *Replica[T]) SetMode(mode Mode) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.mode = mode
}

// drainPlan says how a draining replica gives up its keys. Its deadlines are readings of the replica's monotonic
// clock. The replica's mutex guards it.
type drainPlan[T any] struct {
	begun bool
	// peerSearchDeadline is when keys stop waiting for a peer to take them.
	peerSearchDeadline time.Duration
	// deadline is when keys stop waiting for their long requests.
	deadline time.Duration
	// A draining replica still starts a key that has callers if no peer takes it. Such a "late" key waits for its
	// long requests for lateKeyTimeout from its start, instead of until the deadline.
	lateKeyTimeout time.Duration
	// keep is the argument of [Replica.HandOver]. It is nil except between HandOver and Cut.
	keep func(*T) bool
	// holdingBack makes all keys hold back new callers, while Cut looks for a moment without requests.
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

// orderForLateKey returns the order for a key that has started during the drain.
func (d drainPlan[T]) orderForLateKey(a *activation[T], now time.Duration) handover.Move {
	m := d.orderFor(a)
	m.Deadline = now + d.lateKeyTimeout
	return m
}

func (r *Replica[T]) draining() bool { return r.untilDrain.Err() != nil }

// planDrainLocked marks the replica as draining, and sets the deadlines. The search for peers gets at
// most half of the time of ctx, which leaves the rest for stopping the keys.
func (r *Replica[T]) planDrainLocked(ctx context.Context) {
	now := r.clock.Monotonic()
	timeout := r.config.DrainTimeout
	if !r.drain.begun {
		r.drain = drainPlan[T]{
			begun:              true,
			peerSearchDeadline: now + timeout,
			deadline:           now + timeout,
			lateKeyTimeout:     timeout,
		}
	}
	r.drain.peerSearchDeadline = min(r.drain.peerSearchDeadline, now+retry.TimeLeft(ctx)/2)
	r.markDraining()
}

// beginDrainLocked plans the drain, and starts to move keys. It may be called again, to change keep.
func (r *Replica[T]) beginDrainLocked(ctx context.Context, keep func(*T) bool) {
	r.planDrainLocked(ctx)
	r.drain.keep = keep
	for _, a := range r.active {
		// A key that is already moving gets a new order, so that keep applies to it. That never extends its
		// deadline. A key whose work hook has failed must stop regardless of keep.
		if a.usage.Phase() != handover.Serving && a.workErr == nil {
			a.moveLocked(ReasonDrain, r.drain.orderForLateKey(a, r.clock.Monotonic()))
		}
	}
	// Tell the peers that this replica takes no more keys, and begin without waiting for the placer's next tick.
	r.placer.group.Publish()
	r.placer.updatePeersLocked()
	r.placer.drainBusyKeysLocked()
	r.placer.drainLocked()
}

// Drain hands each key to the replica with the fewest, or releases it if none takes it. A key is served
// until it moves, and callers that outlast [Config.DrainTimeout] are cut. Drain returns when all keys
// are released, or with the cause of ctx, in which case draining continues.
//
// [Replica.Resolve] keeps working, so that late requests do not fail. From now on, it holds a free
// key only if no other replica takes it, and only for the callers that were waiting for it.
func (r *Replica[T]) Drain(ctx context.Context) error {
	r.mu.Lock()
	r.beginDrainLocked(ctx, nil)
	lookups := maps.Clone(r.lookups)
	r.mu.Unlock()
	// A lookup in progress may still start its key here, so wait for those first.
	for key, q := range lookups {
		if err := await(ctx, q.done); err != nil {
			return fmt.Errorf("drain: %q is still starting: %w", key, err)
		}
	}

	r.mu.Lock()
	reserved := maps.Clone(r.reserved)
	r.mu.Unlock()
	// Each key that is starting, running or stopping has a channel, which is closed after its release.
	for key, released := range reserved {
		if err := await(ctx, released); err != nil {
			return fmt.Errorf("drain: %q is still stopping: %w", key, err)
		}
	}
	return nil
}

// HandOver and [Replica.Cut] are a drain in two steps. They suit a replica that cannot release a key
// with cut callers until something that all keys share has stopped, such as a child process. Cutting
// all those keys together, and last, keeps them available until then.
//
// HandOver is like [Replica.Drain], but keeps serving the keys that would be cut, and those for which
// keep returns true. keep must not be nil, block or use the replica.
//
// It returns when no key has a request to wait for, at [Config.DrainTimeout], or with the cause of
// ctx.
func (r *Replica[T]) HandOver(ctx context.Context, keep func(state *T) bool) error {
	r.mu.Lock()
	r.beginDrainLocked(ctx, keep)
	r.mu.Unlock()
	return r.awaitSettled(ctx)
}

// awaitSettled waits until no key has a request to wait for, or the deadline of the drain has passed.
func (r *Replica[T]) awaitSettled(ctx context.Context) error {
	return r.awaitAll(ctx, func(a *activation[T]) bool {
		now := r.clock.Monotonic()
		return now >= r.drain.deadline || a.usage.Settled(now)
	})
}

// Cut follows [Replica.HandOver] or [Replica.Drain]. It stops the remaining keys together, at a moment
// when none has a request, or else at [Config.DrainTimeout]. It returns when no key has a caller, or with
// the cause of ctx. It does not wait for [Config.Stop].
func (r *Replica[T]) Cut(ctx context.Context) error {
	r.awaitQuiet(ctx)

	r.mu.Lock()
	r.planDrainLocked(ctx)
	// From now on, no key waits for its long requests. The zero Move has a deadline that has already passed.
	r.drain.lateKeyTimeout = 0
	for _, a := range r.active {
		a.moveLocked(ReasonDrain, handover.Move{})
	}
	r.beginDrainLocked(ctx, nil)
	r.mu.Unlock()
	return r.awaitAll(ctx, func(a *activation[T]) bool { return !a.usage.InUse() })
}

// awaitQuiet returns when no key has a request, and leaves new callers held back. It gives up at the
// deadline of the drain, or when ctx ends.
func (r *Replica[T]) awaitQuiet(ctx context.Context) {
	for {
		err := r.awaitSettled(ctx)
		if err != nil || r.DrainTimeLeft() == 0 {
			return
		}
		quiet := r.holdBackAndAwaitRequests(ctx)
		if quiet {
			return
		}

		// A request has turned out to be long. Serve the waiting callers before the next attempt.
		r.setHoldingBack(false)
		retry.Sleep(ctx, handover.ShortRequest)
	}
}

// holdBackAndAwaitRequests holds back the new callers of all keys, and reports whether the requests in progress
// have all finished within [handover.ShortRequest]. In either case, callers remain held back.
func (r *Replica[T]) holdBackAndAwaitRequests(ctx context.Context) bool {
	r.setHoldingBack(true)
	ctx, cancel := context.WithTimeout(ctx, handover.ShortRequest)
	defer cancel()
	return r.awaitAll(ctx, func(a *activation[T]) bool { return a.usage.Requests() == 0 }) == nil
}

func (r *Replica[T]) setHoldingBack(holdingBack bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.drain.holdingBack = holdingBack
}

// DrainTimeLeft returns how much of [Config.DrainTimeout] remains since the drain began, or all of it
// if none has. Use it to give work without a key the same deadline.
func (r *Replica[T]) DrainTimeLeft() time.Duration {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !r.drain.begun {
		return r.config.DrainTimeout
	}
	return max(0, r.drain.deadline-r.clock.Monotonic())
}

// awaitAll waits until condition, which runs under the mutex, is true for all active keys.
func (r *Replica[T]) awaitAll(ctx context.Context, condition func(*activation[T]) bool) error {
	for !r.allKeysMeet(condition) {
		if !retry.Sleep(ctx, pollInterval) {
			return context.Cause(ctx)
		}
	}
	return nil
}

func (r *Replica[T]) allKeysMeet(condition func(*activation[T]) bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, a := range r.active {
		if !condition(a) {
			return false
		}
	}
	return true
}

// Shutdown rejects new callers, cancels acquires and start hooks, drains the replica, and shuts down
// its holder. It returns the error of [Replica.Drain] or [holder.Holder.Shutdown].
//
// If ctx ends first, the remaining leases are fenced. Each is still stopped and released when its
// callers are done, or expires. A ctx that has ended before the call counts as a timeout of 3 s.
// If the store is unreachable, releasing the membership lease takes up to a second longer.
func (r *Replica[T]) Shutdown(ctx context.Context) error {
	if ctx.Err() != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
		defer cancel()
	}

	r.mu.Lock()
	r.planDrainLocked(ctx)
	r.markShutDown()
	r.mu.Unlock()
	err := r.Drain(ctx)
	r.stopPlacing()
	defer r.placing.Wait()
	if err != nil {
		r.holder.Close()
		return err
	}
	r.wg.Wait() // for the goroutines of the keys
	return r.holder.Shutdown(ctx)
}
