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

// This file has the steps of "leasenode lock" before and after it runs the user's command. lock.go calls await() to get
// the key. It then calls release() if the command has run, releaseUnused() if it could not start, or abandon() if
// await() has failed.
//
// The fields of lockCall are the flags. Two of them limit time: --wait (r.wait) is how long another owner may keep
// the key, and --timeout (r.app.timeout) is how long the cluster may take to respond. With --slots, lock takes any
// one of several keys. With --at-least, the key stays held for a minimum time, even after the command has exited.

// untilSignal calls work, and waits for it to return. If a signal such as SIGTERM arrives meanwhile, work gets the
// grace period to finish, and then its context is canceled. untilSignal returns that signal, or 0.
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
	const noGrace = 0
	caught := r.untilSignal(ctx, noGrace, func(ctx context.Context) { l, err = r.queue(ctx, h, waiter) })
	if caught == 0 {
		return l, asNotRun(err) // an "outcome unknown" error then also says that the command was not run
	}
	if l != nil { // the key was granted just as the signal arrived
		r.releaseUnused(ctx, waiter, l)
	}
	return nil, supervisor.SignalError(caught, fmt.Errorf("%v while waiting for %q", caught, r.key))
}

// queue acquires the key, and waits for it as the flags say:
//
//	no limit    Try once within --timeout. If the key is held, wait in its queue for as long as it takes.
//	--wait 10s  Wait in the queue for 10 s. If the cluster is unavailable then, try for the rest of --timeout.
//	--wait 0s   Try once within --timeout.
func (r *lockCall) queue(ctx context.Context, h *holder.Holder, waiter *waitingClient) (*holder.Lease, error) {
	began := time.Now()
	defer waiter.outage.stop() // the timer that warns of an unresponsive cluster
	timeoutCtx, cancel := context.WithDeadlineCause(ctx, began.Add(r.app.timeout), &timeoutError{r.app.timeout})
	defer cancel()

	if r.waitsForever {
		// Make the first request with a deadline, although the wait has none. The client shares the time until a
		// deadline among the nodes, so it tries another node in time if the first one hangs.
		l, err := h.Acquire(timeoutCtx, r.key, r.options...)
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
		waitCtx, cancel := context.WithDeadlineCause(ctx, began.Add(r.wait), expired)
		defer cancel()
		l, err := r.waitInQueue(waitCtx, h)
		if !isUnavailable(err) { // the cluster has granted or rejected the request
			return l, err
		}
		if ctx.Err() != nil || time.Since(began) >= r.app.timeout {
			return l, err
		}
		waitErr = err
	}

	// --wait is zero, or has expired while the cluster was unavailable. Try once within --timeout.
	l, err := h.Acquire(timeoutCtx, r.key, r.options...)
	held, isHeld := errors.AsType[*lease.HeldError](err)

	// If waitInQueue() was granted the key but the response was lost, our own unused lease now blocks us. Reporting
	// "held" would make --skip-if-held skip a job that nobody runs, so report the unknown outcome instead. With
	// --slots, the error names the owner of only one of the keys, and any other could be ours.
	mayBeOurs := isHeld && (held.Record.Owner == r.owner || r.slots > 0)
	if mayBeOurs && lease.CodeOf(waitErr) == lease.CodeOutcomeUnknown {
		return nil, waitErr
	}
	return l, lease.KeepUnknown(waitErr, asUnknownOutcome(err))
}

// isHeldByEnclosingLock reports whether err says that the key is held by an outer "leasenode lock", as in "lock k
// -- leasenode lock k -- ls". Waiting would be a deadlock, unless there is another slot that can become free.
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
	expiresWithin := r.ttl
	if fence, ok := errors.AsType[*lease.FencedError](l.Check()); ok && fence.Reason != lease.ReasonLost {
		// The holder has fenced the lease because its renewals failed, so only the margin is left until it expires.
		// A release is not worth a long wait.
		timeout = min(timeout, r.grace())
		expiresWithin = r.margin()
	}

	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := l.Release(ctx); err != nil {
		r.print("cannot release %q: %v; the lease expires within %s of cluster uptime",
			l.Key(), err, roundedDuration(expiresWithin))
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

// abandon cleans up after await has failed with cause, and returns the error to exit with. An acquire that was
// still in flight may yet be granted, and would block the key for a TTL. Shutting down h releases such a grant.
func (r *lockCall) abandon(ctx context.Context, h *holder.Holder, cause error) error {
	// A signal cuts the cleanup short, but not at once. timeout(1), for example, sends its signal twice: the first
	// ends the wait, and the second must not prevent the release.
	const grace = time.Second
	ctx, cancel := context.WithTimeout(ctx, r.app.timeout)
	defer cancel()
	caught := r.untilSignal(ctx, grace, func(ctx context.Context) {
		_ = h.Shutdown(ctx) // if this fails, the grant expires
	})
	if caught != 0 {
		return supervisor.SignalError(caught, cause)
	}
	return cause
}
