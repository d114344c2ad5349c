package ondemand

import (
	"context"

	"github.com/leasenode/leasenode/holder/ondemand/internal/keystate"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// HandOver is like [Replica.Drain], but cuts no callers. These keys stay until you call [Replica.Cut]:
//
//   - Keys that have a stream.
//   - Keys for which keep returns true. keep must not be nil, block or use the replica.
//   - Keys that still have a long request, one of half a second or more, after [Config.DrainTimeout].
//
// Use HandOver and Cut if cutting a key early would only make it unavailable for longer. For example, the application
// behind "leasenode proxy" may save a document when its WebSocket is cut, and only its exit proves that it has
// finished. So the proxy shuts down like this:
//
//  1. HandOver moves the keys that need no cut. Those with a WebSocket keep serving.
//  2. Cut ends all the WebSockets together.
//  3. The proxy sends SIGTERM to the application, and releases the remaining keys when it has exited.
//
// HandOver returns when every key has begun to stop, or is serving only because of a stream or keep. It returns at
// the latest when [Replica.DrainTimeLeft] is zero. If ctx ends first, it returns the cause.
func (r *Replica[T]) HandOver(ctx context.Context, keep func(state *T) bool) error {
	r.mu.Lock()
	r.ensureDrainingLocked(ctx)
	r.setKeepLocked(keep)
	r.placer.drainNowLocked()
	r.mu.Unlock()
	return r.awaitLongRequests(ctx)
}

// awaitLongRequests waits until every key has begun to stop, or has no long request and serves only because of a
// stream or the keep function. It waits at most until the drain's deadline.
func (r *Replica[T]) awaitLongRequests(ctx context.Context) error {
	return r.awaitAll(ctx, func(a *activation[T]) bool {
		now := r.clock.Monotonic()
		return now >= r.drain.deadline || a.life.Settled(now)
	})
}

// Cut follows [Replica.HandOver] or [Replica.Drain]. It stops the remaining keys together, at a moment
// when none has a request, or else when [Replica.DrainTimeLeft] is zero. It returns when no key has a caller, or
// with the cause of ctx. It does not wait for [Config.Stop].
func (r *Replica[T]) Cut(ctx context.Context) error {
	r.pauseRequests(ctx)

	r.mu.Lock()
	r.cutAllLocked(ctx)
	r.mu.Unlock()
	return r.awaitAll(ctx, func(a *activation[T]) bool { return !a.life.InUse() })
}

// cutAllLocked makes all keys stop without waiting for their long requests.
func (r *Replica[T]) cutAllLocked(ctx context.Context) {
	r.ensureDrainingLocked(ctx)
	r.drain.keyTimeout = 0 // for the keys that start later
	for _, a := range r.keys.byKey {
		a.moveLocked(ReasonDrain, keystate.Immediately())
	}
	r.setKeepLocked(nil) // ends the exemptions of HandOver
	r.placer.drainNowLocked()
}

// pauseRequests creates a moment at which a cut fails no request. It gives up at the deadline of the drain, or when ctx
// ends.
func (r *Replica[T]) pauseRequests(ctx context.Context) {
	for {
		err := r.awaitLongRequests(ctx)
		if err != nil || r.DrainTimeLeft() == 0 {
			return
		}
		r.holdBackCallers()
		err = r.awaitShortRequests(ctx)
		if err == nil {
			return // no request is in progress, and new callers stay held back
		}

		// A request has turned out to be long. Serve the waiting callers before the next attempt.
		r.readmitCallers()
		if !wakeup.Sleep(ctx, keystate.ShortRequest) {
			return
		}
	}
}

// awaitShortRequests waits until no key has a request. It fails after [keystate.ShortRequest].
func (r *Replica[T]) awaitShortRequests(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, keystate.ShortRequest)
	defer cancel()
	return r.awaitAll(ctx, func(a *activation[T]) bool { return a.life.Requests() == 0 })
}

// holdBackCallers makes new callers of all keys wait, until readmitCallers.
func (r *Replica[T]) holdBackCallers() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.drain.holdingBack = true
}

func (r *Replica[T]) readmitCallers() {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.drain.holdingBack = false
}

// awaitAll waits until condition, which runs under the mutex, is true for all keys.
func (r *Replica[T]) awaitAll(ctx context.Context, condition func(*activation[T]) bool) error {
	for !r.allKeysMeet(condition) {
		if !wakeup.Sleep(ctx, pollInterval) {
			return context.Cause(ctx)
		}
	}
	return nil
}

func (r *Replica[T]) allKeysMeet(condition func(*activation[T]) bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	for _, a := range r.keys.byKey {
		if !condition(a) {
			return false
		}
	}
	return true
}
