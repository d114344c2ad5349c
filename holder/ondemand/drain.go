package ondemand

import (
	"context"
	"fmt"
	"maps"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
)

// This file has the methods that "drain" a replica: they make it give up all its keys. They record a [drainPlan], and
// wait. The [placer], the background loop that moves keys, meanwhile offers them to peers; see drain_moves.go.
//
// A key's callers are requests, which end on their own, and streams such as WebSockets, which do not. A request is
// "long" once it has run for half a second. To "cut" a caller is to cancel its [Route.Context].
//
// Each running key, an [activation] in r.active, eventually gets an "order" to move from moveLocked(). Its
// [handover.Key], a.usage, carries the order out:
//
//  1. The key keeps serving while it has a long request, but only until the order's deadline.
//  2. It makes new callers wait ("holds them back") while the short requests finish.
//  3. It stops: the remaining callers are cut, [Config.Stop] runs, and the lease is released.
//
// An order with a Keep function forbids cuts. The key then stays in step 1, even past the deadline, while it has a long
// request or a stream, or Keep() returns true. A second order replaces the first one's Keep, and the earlier of their
// two deadlines applies.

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
	// begun is set once planDrainLocked() has filled in the three times below.
	begun bool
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

// orderForLateKey returns the order for a key that has started during the drain.
func (d drainPlan[T]) orderForLateKey(a *activation[T], now time.Duration) handover.Move {
	m := d.orderFor(a)
	m.Deadline = now + d.lateKeyTimeout
	return m
}

// draining reports whether a drain has begun. r.untilDrain is the same fact as r.drain.begun, in the form of a context,
// which interrupts background work such as adopting a peer's key.
func (r *Replica[T]) draining() bool { return r.untilDrain.Err() != nil }

// planDrainLocked marks the replica as draining. Only its first call creates the plan. Every call limits the search for
// peers to half of the time that ctx has left, which leaves the rest for stopping the keys.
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
	r.markDraining() // cancels r.untilDrain
}

// beginDrainLocked plans the drain, and starts to move keys. A later call replaces the keep function.
func (r *Replica[T]) beginDrainLocked(ctx context.Context, keep func(*T) bool) {
	r.planDrainLocked(ctx)
	r.drain.keep = keep
	for _, a := range r.active {
		// A key that is already moving, for example for balance, needs a new order with the new keep function.
		// orderForLateKey() suits it too: the earlier deadline applies, so the key gains no time. The exception is a
		// key whose [Config.Work] has failed, which keep() must not prevent from stopping.
		if a.usage.Phase() != handover.Serving && a.workErr == nil {
			a.moveLocked(ReasonDrain, r.drain.orderForLateKey(a, r.clock.Monotonic()))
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

// HandOver is like [Replica.Drain], but cuts no callers. It keeps serving the keys that have a long request or a
// stream, and those for which keep() returns true, until you call [Replica.Cut]. The keep function must not be nil,
// block or use the replica.
//
// Use the pair if cutting a key early would only make it unavailable for longer. For example, the application behind
// "leasenode proxy" may save a document when its WebSocket is cut, and only its exit proves that it has finished. So
// the proxy shuts down like this:
//
//  1. HandOver moves the keys that need no cut. Those with a WebSocket keep serving.
//  2. Cut ends all the WebSockets together.
//  3. The proxy sends SIGTERM to the application, and releases the remaining keys when it has exited.
//
// HandOver returns when only kept keys are still serving and none of them has a long request, at [Config.DrainTimeout],
// or with the cause of ctx.
func (r *Replica[T]) HandOver(ctx context.Context, keep func(state *T) bool) error {
	r.mu.Lock()
	r.beginDrainLocked(ctx, keep)
	r.mu.Unlock()
	return r.awaitSettled(ctx)
}

// awaitSettled waits until the drain's deadline, or until every key is "settled": it has stopped, or serves on only
// because of a stream or keep(). Such a key has no long request, but still takes new requests.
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
	// If no drain has begun, create the plan now. Left to beginDrainLocked(), that would overwrite the 0 below.
	r.planDrainLocked(ctx)
	// From now on, no key waits for its long requests. The zero Move has no Keep, and a deadline in the past.
	r.drain.lateKeyTimeout = 0
	for _, a := range r.active {
		a.moveLocked(ReasonDrain, handover.Move{})
	}
	r.beginDrainLocked(ctx, nil) // drops the keep function, for keys that start later
	r.mu.Unlock()
	return r.awaitAll(ctx, func(a *activation[T]) bool { return !a.usage.InUse() })
}

// awaitQuiet finds a moment at which a cut fails no request. Settled keys can still have short requests, so it holds
// back new callers until those have finished too. The replica is then "quiet", and callers stay held back. It gives up
// at the deadline of the drain, or when ctx ends.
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

// DrainTimeLeft returns how much of [Config.DrainTimeout] remains since the drain began, or all of it if none has. For
// example, the proxy waits that long for its requests that belong to no key.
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
// If ctx ends first, the remaining leases are fenced. Each is still stopped and released when its callers are done, or
// expires. A ctx that has ended before the call counts as a timeout of 3 s. If the store is unreachable, releasing the
// lease that announces this replica to its peers takes up to a second longer.
func (r *Replica[T]) Shutdown(ctx context.Context) error {
	if ctx.Err() != nil {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
		defer cancel()
	}

	r.mu.Lock()
	r.planDrainLocked(ctx)
	r.markShutDown() // cancels the lookups and start hooks, and rejects new lookups
	r.mu.Unlock()
	err := r.Drain(ctx)
	r.stopPlacing() // ends the background loops, which r.placing counts
	defer r.placing.Wait()
	if err != nil {
		r.holder.Close() // fences the remaining leases
		return err
	}
	r.wg.Wait() // for the goroutines of the keys
	return r.holder.Shutdown(ctx)
}
