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
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// Two flags limit how long "leasenode lock" tries to get its key: --wait (r.wait) is how long another owner may keep
// the key, and --timeout (r.app.timeout) is how long the cluster may take to respond.

// acquireUntilSignal acquires the key. It gives up after --wait, or on a signal.
func (r *lockCall) acquireUntilSignal(
	ctx context.Context,
	h *holder.Holder,
	waiter *waitingClient,
) (*holder.Lease, error) {
	const immediately = 0
	acquireCtx, stopWatching := r.app.cancelOnSignal(ctx, immediately)
	l, err := r.acquire(acquireCtx, h, waiter)
	caught := stopWatching()
	if caught == 0 {
		return l, asNotRun(err) // an "outcome unknown" error then also says that the command was not run
	}
	if l != nil { // the key was granted just as the signal arrived
		r.releaseUnused(ctx, waiter, l)
	}
	return nil, supervisor.SignalError(caught, fmt.Errorf("%v while waiting for %q", caught, r.key))
}

func (r *lockCall) acquire(ctx context.Context, h *holder.Holder, waiter *waitingClient) (*holder.Lease, error) {
	defer waiter.outage.stop() // the timer that warns of an unresponsive cluster
	switch {
	case r.waitsForever:
		return r.waitForever(ctx, h)
	case r.wait > 0:
		return r.waitWithLimit(ctx, h)
	default:
		return r.tryOnce(ctx, h, time.Now())
	}
}

// tryOnce acquires the key if it is free. --timeout counts from began.
func (r *lockCall) tryOnce(ctx context.Context, h *holder.Holder, began time.Time) (*holder.Lease, error) {
	ctx, cancel := context.WithDeadlineCause(ctx, began.Add(r.app.timeout), &timeoutError{r.app.timeout})
	defer cancel()
	l, err := h.Acquire(ctx, r.key, r.options...)
	return l, asUnknownOutcome(err)
}

// waitForever waits for the key for as long as it takes.
func (r *lockCall) waitForever(ctx context.Context, h *holder.Holder) (*holder.Lease, error) {
	// Make the first request with a deadline, although the wait has none. The client shares the time until a
	// deadline among the nodes, so it tries another node in time if the first one hangs.
	l, err := r.tryOnce(ctx, h, time.Now())
	if r.isHeldByEnclosingLock(err) {
		return nil, usagef("%q is held by an enclosing lock, and locks are not reentrant", r.key)
	}
	if !isWorthWaiting(err) {
		return l, err
	}
	return r.waitInQueue(ctx, h)
}

// waitWithLimit waits for the key until --wait expires. If the cluster is unavailable then, it tries once more, for
// the rest of --timeout. With --wait 1s and --timeout 5s, a held key fails after 1 s, and an outage after 5 s.
func (r *lockCall) waitWithLimit(ctx context.Context, h *holder.Holder) (*holder.Lease, error) {
	began := time.Now()
	expired := fmt.Errorf("--wait %s expired", exactDuration(r.wait))
	waitCtx, cancel := context.WithDeadlineCause(ctx, began.Add(r.wait), expired)
	defer cancel()
	l, waitErr := r.waitInQueue(waitCtx, h)
	mayRetry := isUnavailable(waitErr) && ctx.Err() == nil && time.Since(began) < r.app.timeout
	if !mayRetry {
		return l, waitErr
	}

	l, retryErr := r.tryOnce(ctx, h, began)
	return l, r.finalError(waitErr, retryErr)
}

// finalError chooses the error to report after a failed wait and its retry. That is normally retryErr. But if the wait
// may have been granted, its unknown outcome must not be hidden.
func (r *lockCall) finalError(waitErr, retryErr error) error {
	if r.mayBeHeldBySelf(retryErr) && lease.CodeOf(waitErr) == lease.CodeOutcomeUnknown {
		// The wait may have been granted, and its response lost. The retry would then have been rejected because of
		// this process's own lease. Reporting "held" would make --skip-if-held skip a job that nobody runs.
		return waitErr
	}
	return protocol.KeepUnknown(waitErr, retryErr)
}

// mayBeHeldBySelf reports whether err says that the key is held, possibly by this process.
//
// With --slots N, lock takes any one of N keys. The error names the owner of only one of them, so this process could
// hold any of the others.
func (r *lockCall) mayBeHeldBySelf(err error) bool {
	held, isHeld := errors.AsType[*lease.HeldError](err)
	usesSlots := r.slots > 0
	return isHeld && (held.Record.Owner == r.owner || usesSlots)
}

// isHeldByEnclosingLock reports whether err says that the key is held by an outer "leasenode lock", as in "lock k
// -- leasenode lock k -- ls". Waiting would be a deadlock, unless there is another slot that can become free.
func (r *lockCall) isHeldByEnclosingLock(err error) bool {
	held, isHeld := errors.AsType[*lease.HeldError](err)
	hasOtherSlots := r.slots > 1
	if !isHeld || hasOtherSlots {
		return false
	}
	id := lockID(held.Record.Key, held.Record.Owner, held.Record.Epoch)
	return strings.Contains(r.enclosingLocks(), id)
}

// isWorthWaiting reports whether an acquire was rejected for a reason that passes with time.
func isWorthWaiting(err error) bool {
	switch lease.CodeOf(err) {
	case lease.CodeHeld, lease.CodeRestoring, lease.CodeLost:
		return true
	default:
		return protocol.RetryAfter(err) != 0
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

// cancelOnSignal returns a context that is canceled cancelDelay after a signal such as SIGTERM. The caller must call
// stopWatching, which returns that signal, or 0.
func (a *app) cancelOnSignal(
	ctx context.Context,
	cancelDelay time.Duration,
) (_ context.Context, stopWatching func() syscall.Signal) {
	var caught syscall.Signal
	ctx, cancel := context.WithCancel(ctx)
	var wg sync.WaitGroup
	wg.Go(func() {
		caught = a.signals.AwaitStop(ctx)
		if caught != 0 {
			select {
			case <-time.After(cancelDelay):
				cancel()
			case <-ctx.Done():
			}
		}
	})
	return ctx, func() syscall.Signal {
		cancel()
		wg.Wait()
		return caught
	}
}
