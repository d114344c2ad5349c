package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/supervisor"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// untilSignal calls work. If a signal asks lock to stop, it waits for grace, and then cancels work. It
// returns that signal, or 0.
func (r *lockCall) untilSignal(
	ctx context.Context,
	grace time.Duration,
	work func(context.Context),
) (caught syscall.Signal) {
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		caught = r.app.signals.AwaitStop(ctx)
		if caught != 0 {
			select {
			case <-time.After(grace):
				cancel()
			case <-ctx.Done():
			}
		}
	})
	work(ctx)
	cancel()
	wg.Wait()
	return caught
}

// await acquires the key. It gives up after --wait, or on a signal.
func (r *lockCall) await(ctx context.Context, h *holder.Holder, waiter *waitingClient) (l *holder.Lease, err error) {
	caught := r.untilSignal(ctx, 0, func(ctx context.Context) { l, err = r.queue(ctx, h, waiter) })
	if caught == 0 {
		return l, asNotRun(err)
	}
	if l != nil {
		r.releaseUnused(ctx, waiter, l)
	}
	return nil, supervisor.SignalError(caught, fmt.Errorf("%v while waiting for %q", caught, r.key))
}

// queue waits for the key. The cluster always has --timeout to respond, even if --wait is shorter.
// Without --wait, there is no limit after the first response.
func (r *lockCall) queue(ctx context.Context, h *holder.Holder, waiter *waitingClient) (*holder.Lease, error) {
	began := time.Now()
	defer waiter.outage.stop()
	responding, cancel := context.WithDeadlineCause(ctx, began.Add(r.app.timeout), &timeoutError{r.app.timeout})
	defer cancel()

	if r.noLimit {
		// Start with a request that has a deadline, so that --timeout is divided among the nodes.
		l, err := h.Acquire(responding, r.key, r.options...)
		if r.isHeldByEnclosingLock(err) {
			return nil, usagef("%q is held by an enclosing lock, and locks are not reentrant", r.key)
		}
		if !isWorthWaiting(err) {
			return l, asUnknownOutcome(err)
		}
		return r.waitInQueue(ctx, h)
	}

	var waitErr error
	if r.wait > 0 {
		expired := fmt.Errorf("--wait %s expired", exactDuration(r.wait))
		queued, cancel := context.WithDeadlineCause(ctx, began.Add(r.wait), expired)
		defer cancel()
		l, err := r.waitInQueue(queued, h)
		if !isUnavailable(err) || ctx.Err() != nil || time.Since(began) >= r.app.timeout {
			return l, err
		}
		waitErr = err
	}

	// --wait is zero, or has expired while the cluster was unavailable. Try once within --timeout.
	l, err := h.Acquire(responding, r.key, r.options...)
	held, isHeld := errors.AsType[*lease.HeldError](err)
	mayBeOurs := isHeld && (held.Record.Owner == r.owner || r.slots > 0)
	if mayBeOurs && lease.CodeOf(waitErr) == lease.CodeOutcomeUnknown {
		return nil, waitErr // the conflicting lease may be our own unacknowledged grant
	}
	return l, lease.KeepUnknown(waitErr, asUnknownOutcome(err))
}

// isHeldByEnclosingLock reports whether err says that the key is held by a lock under which this
// process runs. Waiting for that key would be a deadlock.
func (r *lockCall) isHeldByEnclosingLock(err error) bool {
	held, isHeld := errors.AsType[*lease.HeldError](err)
	if !isHeld || r.slots > 1 {
		return false
	}
	return strings.Contains(r.enclosingLocks(), lockID(held.Record.Key, held.Record.Owner, held.Record.Epoch))
}

// isWorthWaiting reports whether an acquire was rejected for a reason that passes with time.
func isWorthWaiting(err error) bool {
	switch lease.CodeOf(err) {
	case lease.CodeHeld, lease.CodeRestoring, lease.CodeLost:
		return true
	default:
		return lease.RetryAfter(err) != 0
	}
}

// waitInQueue waits for the key until ctx is done, and prints the current owner.
func (r *lockCall) waitInQueue(ctx context.Context, h *holder.Holder) (*holder.Lease, error) {
	observer := holder.WithWaitObserver(func(held lease.HeldError) {
		r.printProgress("waiting for %q, %s", held.Record.Key, queuePosition(held))
	})
	l, err := h.Await(ctx, r.key, append(slices.Clip(r.options), observer)...)
	return l, asUnknownOutcome(err)
}

// release releases the lease. If that fails, the next owner must wait for it to expire.
func (r *lockCall) release(ctx context.Context, l *holder.Lease) {
	if l.Ended() {
		return
	}
	timeout := r.app.timeout
	left := r.ttl
	if fence, ok := errors.AsType[*lease.FencedError](l.Check()); ok && fence.Reason != lease.ReasonLost {
		// Renewals have failed, and the lease is about to expire anyway.
		timeout = min(timeout, r.grace())
		left = r.margin()
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := l.Release(ctx); err != nil {
		r.print("cannot release %q: %v; the lease expires within %s of cluster uptime",
			l.Key(), err, roundedDuration(left))
		return
	}
	if r.atLeast > 0 {
		r.printRoutine("finished; %q remains held until at least %s after the grant", l.Key(), exactDuration(r.atLeast))
		return
	}
	r.printRoutine("released %q", l.Key())
}

// releaseUnused releases a lease whose command never started. It disregards --at-least, so that
// another host can run the job.
func (r *lockCall) releaseUnused(ctx context.Context, store lease.Store, l *holder.Lease) {
	ctx, cancel := context.WithTimeout(ctx, r.app.timeout)
	defer cancel()
	_, err := store.Release(ctx, lease.ReleaseRequest{Key: l.Key(), Owner: l.Owner(), Epoch: l.Epoch()})
	switch {
	case err == nil:
		r.printProgress("released %q", l.Key())
	case lease.CodeOf(err) != lease.CodeLost:
		r.print("cannot release %q: %v", l.Key(), err)
	}
}

// abandon waits until h has released any grant that was in flight when lock gave up because of
// cause, and returns the error to exit with.
func (r *lockCall) abandon(ctx context.Context, h *holder.Holder, cause error) error {
	// A reachable cluster still gets time to respond: timeout(1), for one, sends its signal twice.
	const grace = time.Second
	ctx, cancel := context.WithTimeout(ctx, r.app.timeout)
	defer cancel()
	caught := r.untilSignal(ctx, grace, func(ctx context.Context) {
		_ = h.Shutdown(ctx) // such a grant expires
	})
	if caught != 0 {
		return supervisor.SignalError(caught, cause)
	}
	return cause
}
