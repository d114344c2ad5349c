package ondemand

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
)

// This file has the life of a key on this replica. The application supplies three "hooks": Config.Start, Config.Work
// and Config.Stop. A key goes through four steps:
//
//  1. Config.Start has succeeded, and beginServingLocked admits the "callers": the requests and streams of the key.
//  2. The key is served, while Config.Work runs in the background.
//  3. The key must stop, because it moves to another replica, is idle, or has lost its lease.
//  4. The remaining callers are canceled ("cut"), Config.Stop runs, and the lease is released.

// activation is one epoch of a key on this replica, from its start hook to the release of its lease. Its goroutine,
// [activation.run], performs steps 2 to 4.
type activation[T any] struct {
	replica *Replica[T]
	lease   *holder.Lease
	state   T
	period  atomic.Pointer[period]

	untilStop      context.Context // stopLocked cancels it; the key then admits no more callers
	markStopping   context.CancelCauseFunc
	lastCallerLeft chan struct{} // signaled when the last caller leaves a stopping key

	// The replica's mutex guards the rest.
	usage     handover.Key // the callers, and the phase of any move
	move      moveState
	idle      idleState
	ranOnPeer bool  // the key has moved here, so if it fails now, this replica is probably at fault
	workErr   error // set if the work hook has ended the activation
}

// period is a span of time in which the lease is held without interruption. The callers and the work hook get its
// context.
//
// There is usually only one. But suppose that renewals fail until the lease is fenced, which ends the period. If a
// renewal then succeeds before the lease has expired, the lease "resumes" at the same epoch, and a new period begins.
type period struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
}

func (a *activation[T]) beginPeriod() {
	ctx, cancel := context.WithCancelCause(a.lease.Context())
	a.period.Store(&period{ctx, cancel})
}

// beginServingLocked serves a key whose start hook has succeeded. It returns a [handover.Use] for each of the callers
// that have been waiting, which marks the key as in use until that caller is done.
func (r *Replica[T]) beginServingLocked(a *activation[T], callers int) (uses []*handover.Use) {
	r.keys.active[a.lease.Key()] = a
	// A replica on which keys keep failing is given fewer keys, until one succeeds. Without a work hook, this key has
	// succeeded now. With a work hook, servePeriod records the success once the work has run for workTrial.
	if r.config.Work == nil {
		a.recordSuccessLocked()
	}
	r.cache.forget(a.lease.Key()) // the cached owner or error is out of date
	now := r.clock.Monotonic()
	for range callers {
		uses = append(uses, a.usage.Begin(now))
	}
	a.usageChangedLocked()
	if r.draining() { // the replica is giving up all keys, so serve the waiting callers, and then give this one up too
		a.moveLocked(ReasonDrain, r.drain.moveForLateKey(a, now))
	}
	r.wg.Go(a.run)
	return uses
}

// fenced reports whether the lease is known to be fenced.
func (a *activation[T]) fenced() bool { return a.period.Load().ctx.Err() != nil }

// run serves the key until it must stop, and then stops and releases it.
func (a *activation[T]) run() {
	r := a.replica
	a.serveLoop()
	a.cutCallers()
	_ = a.callWithTimeout(a.lease.Context(), "stop", r.config.Stop) // logs its error
	a.release()

	r.mu.Lock()
	defer r.mu.Unlock()
	r.removeLocked(a)
	if a.workErr != nil { // callers must not restart a failing key immediately
		r.cache.putEntry(a.lease.Key(), r.errorEntry(a.workErr, failureInterval))
	}
}

// serveLoop serves one period after another, until the key must stop or its lease does not resume.
func (a *activation[T]) serveLoop() {
	a.servePeriod()
	for !a.stopping() {
		resumed := a.awaitResumption()
		if !resumed {
			break
		}
		a.beginPeriod()
		a.servePeriod()
	}

	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	a.stopLocked(ReasonLost) // has no effect if the key is already stopping for another reason
}

// servePeriod returns when the key is fenced or must stop, and its work has returned.
func (a *activation[T]) servePeriod() {
	ctx, cancel := context.WithCancelCause(a.period.Load().ctx)
	var working sync.WaitGroup
	defer working.Wait()
	defer cancel(ErrStopping)

	var workSucceeded <-chan time.Time // fires when the work has run long enough to count as a success
	if a.replica.config.Work != nil && !a.stopping() {
		working.Go(func() { a.work(ctx) })
		workSucceeded = time.After(workTrial)
	}

	idle := time.NewTimer(a.replica.config.IdleTimeout)
	defer idle.Stop()
	for {
		select {
		case <-a.untilStop.Done():
			return
		case <-ctx.Done():
			return
		case <-workSucceeded:
			a.replica.mu.Lock()
			a.recordSuccessLocked()
			a.replica.mu.Unlock()
		case <-idle.C:
			nextCheck := a.stopIfIdle()
			idle.Reset(nextCheck)
		}
	}
}

// awaitResumption waits for a fenced lease to resume, and reports whether it has.
//
// A replica that cannot reach the cluster never learns that it has lost the key, so the wait ends after one TTL. The
// keys that are listed in [Config.Keys] must always run, so they have no such limit: if one were stopped, this replica
// would only try to start it again.
func (a *activation[T]) awaitResumption() bool {
	if a.replica.listed.has(a.lease.Key()) {
		return a.lease.AwaitHeld(a.untilStop) == nil
	}
	ctx, cancel := context.WithTimeout(a.untilStop, a.replica.config.Holder.TTL)
	defer cancel()
	return a.lease.AwaitHeld(ctx) == nil
}

// release releases the lease. A semaphore keeps a drain of many keys from flooding the store.
func (a *activation[T]) release() {
	r := a.replica
	ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
	defer cancel()
	select {
	case r.releaseSlots <- struct{}{}:
		defer func() { <-r.releaseSlots }()
	case <-ctx.Done():
	}
	if err := a.lease.Release(ctx); err != nil { // the holder keeps trying, and reports it at shutdown
		r.log.Debug("cannot release the lease", "key", a.lease.Key(), "epoch", a.lease.Epoch(), "error", err)
	}
}
