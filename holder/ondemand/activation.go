package ondemand

import (
	"container/list"
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
)

// activation is one epoch of a key on this replica, from its start hook to the release of its lease.
// Its goroutine, [activation.run], serves the key until it must stop. A caller is somebody who has a
// local [Route] to the key, and to cut a caller is to cancel the context of that route.
type activation[T any] struct {
	replica *Replica[T]
	lease   *holder.Lease
	state   T
	period  atomic.Pointer[period]

	admitting     context.Context // ends when the key must stop
	stopAdmitting context.CancelCauseFunc
	left          chan struct{} // signaled when the last caller leaves a stopping key

	// The replica's mutex guards the rest.
	usage     handover.Key  // the callers, and the phase of any move
	reason    Reason        // why the key is moving
	timer     *time.Timer   // fires at the next step of the move, or is nil
	restUntil time.Duration // until then balancing skips the key, because a peer has declined it
	// idle is the key's entry in the replica's idle list, or nil if the key is in use or listed.
	// The entry of a displaced key has already left the list.
	idle      *list.Element
	idleSince time.Duration
	moved     bool  // it ran on a peer before, so a failure is not the fault of the key
	workErr   error // set if the work hook has ended the activation
}

// period is the time from a grant or resumption to the next fence.
type period struct {
	ctx    context.Context
	cancel context.CancelCauseFunc
}

func (a *activation[T]) beginPeriod() {
	ctx, cancel := context.WithCancelCause(a.lease.Context())
	a.period.Store(&period{ctx, cancel})
}

// admitLocked begins to serve a started key, and returns a use for each of its first callers.
func (r *Replica[T]) admitLocked(a *activation[T], callers int) (uses []*handover.Use) {
	r.active[a.lease.Key()] = a
	if r.config.Work == nil {
		a.recordSuccessLocked()
	}
	r.cache.forget(a.lease.Key())
	now := r.clock.Monotonic()
	for range callers {
		uses = append(uses, a.usage.Begin(now))
	}
	a.usageChangedLocked()
	if r.draining() {
		a.moveLocked(ReasonDrain, r.drain.lateMove(a, now))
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
	delete(r.active, a.lease.Key())
	if a.idle != nil {
		r.idle.Remove(a.idle)
	}

	r.stopping--
	r.unreserveLocked(a.lease.Key())
	if a.workErr != nil {
		r.cache.put(a.lease.Key(), r.failure(a.workErr, failureInterval), 0)
	}
}

// serveLoop serves one period after another, until the key must stop or its lease does not resume.
func (a *activation[T]) serveLoop() {
	a.servePeriod()
	for a.admitting.Err() == nil {
		resumed := a.awaitResumption()
		if !resumed {
			break
		}
		a.beginPeriod()
		a.servePeriod()
	}

	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	a.stopLocked(ReasonLost)
}

// servePeriod returns when the key is fenced or must stop, and its work has returned.
func (a *activation[T]) servePeriod() {
	ctx, cancel := context.WithCancelCause(a.period.Load().ctx)
	var working sync.WaitGroup
	defer working.Wait()
	defer cancel(ErrStopping)

	var proven <-chan time.Time // fires when the work has run long enough to count as a success
	if a.replica.config.Work != nil && a.admitting.Err() == nil {
		working.Go(func() { a.work(ctx) })
		proven = time.After(workTrial)
	}

	idle := time.NewTimer(a.replica.config.IdleTimeout)
	defer idle.Stop()
	for {
		select {
		case <-a.admitting.Done():
			return
		case <-ctx.Done():
			return
		case <-proven:
			a.replica.mu.Lock()
			a.recordSuccessLocked()
			a.replica.mu.Unlock()
		case <-idle.C:
			nextCheck := a.stopIfIdle()
			idle.Reset(nextCheck)
		}
	}
}

// awaitResumption gives a fenced lease one TTL to resume. A partitioned replica cannot learn that it
// has lost the key, and must stop it nevertheless. A listed key keeps waiting, because it would
// only have to start again.
func (a *activation[T]) awaitResumption() bool {
	if a.replica.listed.has(a.lease.Key()) {
		return a.lease.AwaitHeld(a.admitting) == nil
	}
	ctx, cancel := context.WithTimeout(a.admitting, a.replica.config.Holder.TTL)
	defer cancel()
	return a.lease.AwaitHeld(ctx) == nil
}

// stopIfIdle enforces IdleTimeout, and returns the time until the next check.
func (a *activation[T]) stopIfIdle() time.Duration {
	r := a.replica
	r.mu.Lock()
	defer r.mu.Unlock()
	left := r.config.IdleTimeout
	if a.idle != nil {
		left -= r.clock.Monotonic() - a.idleSince
	}
	if left <= 0 {
		a.stopLocked(ReasonIdle)
	}
	return left
}

// cutCallers cancels the remaining callers, and waits until they are done.
func (a *activation[T]) cutCallers() {
	a.period.Load().cancel(ErrStopping)
	overdue := time.After(slowCaller)
	for a.inUse() {
		select {
		case <-a.left:
		case <-overdue:
			a.replica.log.Warn("key is unavailable until its canceled callers return",
				"key", a.lease.Key(), "epoch", a.lease.Epoch())
		}
	}
}

func (a *activation[T]) inUse() bool {
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	return a.usage.InUse()
}

// release releases the lease. A semaphore keeps a drain of many keys from flooding the store.
func (a *activation[T]) release() {
	r := a.replica
	ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
	defer cancel()
	select {
	case r.releasing <- struct{}{}:
		defer func() { <-r.releasing }()
	case <-ctx.Done():
	}
	if err := a.lease.Release(ctx); err != nil { // the holder keeps trying, and reports it at shutdown
		r.log.Debug("cannot release the lease", "key", a.lease.Key(), "epoch", a.lease.Epoch(), "error", err)
	}
}
