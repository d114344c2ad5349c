package ondemand

import (
	"cmp"
	"container/list"
	"context"
	"errors"
	"fmt"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/ondemand/internal/handover"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// activation is one epoch of a key on this replica.
type activation[T any] struct {
	replica *Replica[T]
	lease   *holder.Lease
	state   T
	period  atomic.Pointer[period]

	admitting     context.Context // until the key must stop
	stopAdmitting context.CancelCauseFunc
	left          chan struct{} // signaled when the last caller leaves a stopping key

	// The replica's mutex guards the rest.
	usage     handover.Key
	reason    Reason        // for the move in progress
	timer     *time.Timer   // for the next step of that move, or nil
	restUntil time.Duration // balancing skips the key, because a peer has declined it
	idle      *list.Element // in the replica's idle list, unless it was displaced; nil if in use or listed
	idleSince time.Duration
	moved     bool  // it ran on a peer before, so a failure is not the fault of the key
	workErr   error // set if the work has ended the activation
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

// activate runs the start hook of a reserved key, and releases the lease if it fails.
func (r *Replica[T]) activate(l *holder.Lease) (*activation[T], error) {
	a := &activation[T]{replica: r, lease: l, left: make(chan struct{}, 1)}
	ctx, cancel := context.WithCancelCause(l.Context())
	defer cancel(nil)
	defer context.AfterFunc(r.open, func() { cancel(ErrClosed) })()
	if err := a.callWithTimeout(ctx, "start", r.config.Start); err != nil {
		a.release()
		r.mu.Lock()
		defer r.mu.Unlock()
		if errors.Is(err, ErrRefused) {
			r.listed.failLocked(l.Key())
		} else {
			r.moves[ReasonFailed]++
			a.recordFailureLocked()
		}
		return nil, err
	}
	a.admitting, a.stopAdmitting = context.WithCancelCause(context.Background())
	a.beginPeriod()
	return a, nil
}

// admitLocked begins to serve a started key, and returns a use for each of its first callers.
func (r *Replica[T]) admitLocked(a *activation[T], callers int) (uses []*handover.Use) {
	r.active[a.lease.Key()] = a
	if r.config.Work == nil {
		a.recordSuccessLocked()
	}
	r.cache.put(a.lease.Key(), outcome{}, 0)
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

func (a *activation[T]) recordSuccessLocked() {
	a.replica.placer.starts = startRecord{}
	delete(a.replica.listed.failed, a.lease.Key())
}

func (a *activation[T]) recordFailureLocked() {
	a.replica.placer.starts.fail(a.lease.Key(), a.replica.clock.Monotonic())
	a.replica.listed.failLocked(a.lease.Key())
}

func (a *activation[T]) callWithTimeout(ctx context.Context, name string, hook Hook[T]) error {
	ctx, cancel := context.WithTimeout(ctx, a.replica.config.HookTimeout)
	defer cancel()
	return a.call(ctx, name, hook)
}

// call runs a hook. Like net/http, it confines a panic, so that one key cannot take down the others.
func (a *activation[T]) call(ctx context.Context, name string, hook Hook[T]) (err error) {
	if hook == nil {
		return nil
	}
	defer func() {
		attrs := []any{"hook", name, "key", a.lease.Key(), "epoch", a.lease.Epoch()}
		if p := recover(); p != nil {
			err, attrs = fmt.Errorf("panic: %v", p), append(attrs, "stack", string(debug.Stack()))
		}
		if err != nil && !errors.Is(err, ErrRefused) {
			a.replica.log.Warn("hook failed", append(attrs, "error", err)...)
			err = fmt.Errorf("%s hook: %w", name, err)
		}
	}()
	return hook(ctx, a.lease, &a.state)
}

// fenced reports whether the lease is known to be fenced.
func (a *activation[T]) fenced() bool { return a.period.Load().ctx.Err() != nil }

// movableLocked reports whether the key is neither moving, stopping nor fenced.
func (a *activation[T]) movableLocked() bool {
	return a.usage.Phase() == handover.Serving && !a.fenced()
}

// moveLocked stops the key as soon as its callers allow.
func (a *activation[T]) moveLocked(reason Reason, m handover.Move) {
	a.reason = reason
	a.usage.Move(m)
	a.advanceLocked()
}

// advanceLocked takes the step of a move that is due, and schedules the next.
func (a *activation[T]) advanceLocked() {
	if a.timer != nil {
		a.timer.Stop()
	}
	if a.usage.Phase() == handover.Serving {
		return
	}
	now := a.replica.clock.Monotonic()
	next := a.usage.Advance(now)
	if a.usage.Phase() == handover.Stopped {
		a.stopLocked(a.reason)
	} else if next != handover.Never {
		a.timer = time.AfterFunc(next-now, a.advance)
	}
}

func (a *activation[T]) advance() {
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	a.advanceLocked()
}

// stopLocked makes run cut the callers and stop the key, unless it is doing so.
func (a *activation[T]) stopLocked(reason Reason) {
	r := a.replica
	if a.admitting.Err() != nil {
		return
	}
	if n := a.usage.Requests(); n > 0 && !a.fenced() {
		r.log.Warn("cutting requests that did not finish before their key had to move", "key", a.lease.Key(), "requests", n, "reason", reason)
	}
	a.usage.Stop()
	a.stopAdmitting(ErrStopping)
	r.stopping++
	r.moves[reason]++
	if o := r.placer.offers[a.lease.Key()]; o != nil && o.local == a {
		r.placer.closeOfferLocked(o)
	}
}

// enterLocked adds a caller, or returns nil if the key admits none. a may be nil.
func (a *activation[T]) enterLocked() *handover.Use {
	if a == nil || a.replica.drain.holding || !a.usage.Admits() || a.fenced() {
		return nil
	}
	use := a.usage.Begin(a.replica.clock.Monotonic())
	a.usageChangedLocked()
	return use
}

// route returns the route of a caller that has entered. If the lease is not held, the caller leaves.
func (a *activation[T]) route(use *handover.Use) (*Route[T], error) {
	route := &Route[T]{Lease: a.lease, State: &a.state, Context: a.period.Load().ctx, local: a, use: use}
	if !a.lease.Held() || route.Context.Err() != nil {
		route.Done()
		return nil, fmt.Errorf("%w: %v", errPending, context.Cause(route.Context))
	}
	return route, nil
}

// usageChangedLocked continues a move, and updates the idle list.
func (a *activation[T]) usageChangedLocked() {
	r := a.replica
	if a.idle != nil {
		r.idle.Remove(a.idle)
		a.idle = nil
	}
	a.advanceLocked()
	if a.usage.InUse() {
		return
	}
	if !r.listed.has(a.lease.Key()) {
		a.idle, a.idleSince = r.idle.PushBack(a), r.clock.Monotonic()
	}
	if a.admitting.Err() != nil {
		wakeup.Signal(a.left)
	}
}

// run serves the key until it must stop, and then stops and releases it.
func (a *activation[T]) run() {
	r := a.replica
	a.serveLoop()
	a.cutCallers()
	_ = a.callWithTimeout(a.lease.Context(), "stop", r.config.Stop) // logged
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

func (a *activation[T]) serveLoop() {
	for a.servePeriod(); a.admitting.Err() == nil && a.awaitResumption(); a.servePeriod() {
		a.beginPeriod()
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
	var proven <-chan time.Time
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
			idle.Reset(a.stopIfIdle())
		}
	}
}

var errWorkReturned = errors.New("returned while the key was held")

func (a *activation[T]) work(ctx context.Context) {
	r := a.replica
	err := a.call(ctx, "work", func(ctx context.Context, l *holder.Lease, state *T) error {
		if err := r.config.Work(ctx, l, state); l.Held() && ctx.Err() == nil {
			return cmp.Or(err, errWorkReturned)
		}
		return nil
	})
	if err == nil {
		return
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	a.workErr = fmt.Errorf("%w: %v", errPending, err)
	if o := r.placer.offers[a.lease.Key()]; o != nil && o.local == a {
		r.placer.closeOfferLocked(o) // or its end would cancel this move
	}
	a.moveLocked(ReasonFailed, handover.Move{}) // its deadline has passed
	a.recordFailureLocked()
	if a.moved {
		r.placer.starts.backOff(r.placer.now())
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
			a.replica.log.Warn("key is unavailable until its canceled callers return", "key", a.lease.Key(), "epoch", a.lease.Epoch())
		}
	}
}

func (a *activation[T]) inUse() bool {
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	return a.usage.InUse()
}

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
