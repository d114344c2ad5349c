package ondemand

import (
	"cmp"
	"container/list"
	"context"
	"fmt"
	"runtime/debug"
	"sync/atomic"
	"time"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/holder/internal/group"
	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// activation is one epoch of a key on this replica.
type activation[T any] struct {
	replica *Replica[T]
	lease   *holder.Lease
	state   T
	period  atomic.Pointer[period]

	admitting     context.Context // until the key must stop
	stopAdmitting context.CancelFunc
	left          chan struct{} // signaled when the last caller leaves a stopping key
	done          chan struct{} // closed after the release

	// The replica's mutex guards the rest.
	callers   int
	idle      *list.Element // in the replica's idle list, unless it was displaced; nil if in use
	idleSince time.Duration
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

// start runs the start hook, and releases the lease if it fails.
func (a *activation[T]) start() error {
	r := a.replica
	ctx, cancel := context.WithCancelCause(a.lease.Context())
	defer cancel(nil)
	defer context.AfterFunc(r.open, func() { cancel(ErrClosed) })()
	if err := a.call(ctx, "start", r.config.Start); err != nil {
		a.release()
		return err
	}
	a.admitting, a.stopAdmitting = context.WithCancel(r.keeping)
	a.beginPeriod()
	return nil
}

// call runs a hook. Like net/http, it confines a panic, so that one key cannot take down the others.
func (a *activation[T]) call(ctx context.Context, name string, hook Hook[T]) (err error) {
	if hook == nil {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, a.replica.config.HookTimeout)
	defer cancel()
	defer func() {
		attrs := []any{"hook", name, "key", a.lease.Key(), "epoch", a.lease.Epoch()}
		if p := recover(); p != nil {
			err, attrs = fmt.Errorf("panic: %v", p), append(attrs, "stack", string(debug.Stack()))
		}
		if err != nil {
			a.replica.log.Warn("hook failed", append(attrs, "error", err)...)
			err = fmt.Errorf("%s hook: %w", name, err)
		}
	}()
	return hook(ctx, a.lease, &a.state)
}

// enterLocked adds a caller, unless the key is stopping or known to be fenced.
func (a *activation[T]) enterLocked() bool {
	if a.admitting.Err() != nil || a.period.Load().ctx.Err() != nil {
		return false
	}
	a.addCallersLocked(1)
	return true
}

// route returns the route of a caller that has entered. If the lease is not held, the caller leaves.
func (a *activation[T]) route() (*Route[T], error) {
	ctx := a.period.Load().ctx
	if !a.lease.Held() || ctx.Err() != nil {
		a.leave()
		return nil, fmt.Errorf("%w: %v", errPending, context.Cause(ctx))
	}
	return &Route[T]{Lease: a.lease, State: &a.state, Context: ctx, local: a}, nil
}

func (a *activation[T]) leave() {
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	a.addCallersLocked(-1)
}

func (a *activation[T]) addCallersLocked(n int) {
	r := a.replica
	if a.idle != nil {
		r.idle.Remove(a.idle)
		a.idle = nil
	}
	if a.callers += n; a.callers == 0 {
		a.idle, a.idleSince = r.idle.PushBack(a), r.clock.Monotonic()
		if a.admitting.Err() != nil {
			wakeup.Signal(a.left)
		}
	}
}

// run serves the key until it must stop, and then stops and releases it.
func (a *activation[T]) run() {
	r := a.replica
	a.serveLoop()
	a.awaitCallers()
	_ = a.call(a.lease.Context(), "stop", r.config.Stop) // logged
	a.release()
	r.mu.Lock()
	defer r.mu.Unlock()
	delete(r.active, a.lease.Key())
	r.idle.Remove(a.idle)
	r.reserved--
	close(a.done)
}

func (a *activation[T]) serveLoop() {
	defer a.stopAdmitting()
	idle := time.NewTimer(a.replica.config.IdleTimeout)
	defer idle.Stop()
	for a.admitting.Err() == nil {
		select {
		case <-a.admitting.Done():
		case <-idle.C:
			idle.Reset(a.stopIfIdle())
		case <-a.period.Load().ctx.Done():
			if !a.awaitResumption() {
				return
			}
			a.beginPeriod()
		}
	}
}

// awaitResumption gives a fenced lease one TTL to resume. A partitioned replica cannot learn that it
// has lost the key, and must stop it nevertheless.
func (a *activation[T]) awaitResumption() bool {
	ctx, cancel := context.WithTimeout(a.admitting, cmp.Or(a.replica.config.Holder.TTL, holder.DefaultTTL))
	defer cancel()
	return a.lease.AwaitHeld(ctx) == nil
}

// stopIfIdle enforces IdleTimeout, and returns the time until the next check.
func (a *activation[T]) stopIfIdle() time.Duration {
	r := a.replica
	r.mu.Lock()
	defer r.mu.Unlock()
	left := r.config.IdleTimeout
	if a.callers == 0 {
		left -= r.clock.Monotonic() - a.idleSince
	}
	if left <= 0 {
		a.stopAdmitting()
	}
	return left
}

func (a *activation[T]) awaitCallers() {
	timeout := time.After(a.replica.config.DrainTimeout)
	for a.inUse() {
		select {
		case <-a.left:
		case <-timeout:
			a.period.Load().cancel(ErrDrainTimeout)
			a.replica.log.Warn("key is still in use after the drain timeout; waiting for its canceled callers", "key", a.lease.Key(), "epoch", a.lease.Epoch())
		}
	}
}

func (a *activation[T]) inUse() bool {
	a.replica.mu.Lock()
	defer a.replica.mu.Unlock()
	return a.callers > 0
}

func (a *activation[T]) release() {
	r := a.replica
	ctx, cancel := context.WithTimeout(context.Background(), group.ReleaseTimeout)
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
