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

// untilSignal calls work, and cancels it grace after a signal to stop. It returns that signal, or 0.
func (r *lockCall) untilSignal(ctx context.Context, grace time.Duration, work func(context.Context)) (caught syscall.Signal) {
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
		if held, ok := errors.AsType[*lease.HeldError](err); ok && r.slots <= 1 &&
			strings.Contains(r.enclosingLocks(), lockID(held.Record.Key, held.Record.Owner, held.Record.Epoch)) {
			return nil, usagef("%q is held by an enclosing lock, and locks are not reentrant", r.key)
		}
		if code := lease.CodeOf(err); code != lease.CodeHeld && code != lease.CodeRestoring && code != lease.CodeLost && lease.RetryAfter(err) == 0 {
			return l, asUnknownOutcome(err)
		}
		return r.waitInQueue(ctx, h)
	}
	var waited error
	if r.wait > 0 {
		queued, cancel := context.WithDeadlineCause(ctx, began.Add(r.wait), fmt.Errorf("--wait %s expired", exactDuration(r.wait)))
		defer cancel()
		l, err := r.waitInQueue(queued, h)
		if !isUnavailable(err) || ctx.Err() != nil || time.Since(began) >= r.app.timeout {
			return l, err
		}
		waited = err
	}
	l, err := h.Acquire(responding, r.key, r.options...)
	if held, ok := errors.AsType[*lease.HeldError](err); ok && lease.CodeOf(waited) == lease.CodeOutcomeUnknown &&
		(held.Record.Owner == r.owner || r.slots > 0) {
		return nil, waited // the conflicting lease may be our own unacknowledged grant
	}
	return l, lease.KeepUnknown(waited, asUnknownOutcome(err))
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
	timeout, left := r.app.timeout, r.ttl
	if l.Ended() {
		return
	}
	if fence, ok := errors.AsType[*lease.FencedError](l.Check()); ok && fence.Reason != lease.ReasonLost {
		timeout, left = min(timeout, r.grace()), r.margin()
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := l.Release(ctx); err != nil {
		r.print("cannot release %q: %v; the lease expires within %s of cluster uptime", l.Key(), err, roundedDuration(left))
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
	switch _, err := store.Release(ctx, lease.ReleaseRequest{Key: l.Key(), Owner: l.Owner(), Epoch: l.Epoch()}); {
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
