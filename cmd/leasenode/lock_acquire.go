package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"slices"
	"sync"
	"time"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/lockrun"
	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/lease"
)

// await acquires the key. It gives up after --wait, or on a signal.
func (r *lockCall) await(ctx context.Context, h *holder.Holder, waiter *waitingClient, signals chan os.Signal) (*holder.Lease, error) {
	waiting, cancel := context.WithCancel(ctx)
	defer cancel()
	var caught os.Signal
	var joined sync.WaitGroup
	joined.Go(func() {
		select {
		case caught = <-signals:
			cancel()
		case <-waiting.Done():
		}
	})
	l, err := r.queue(waiting, h, waiter)
	cancel()
	joined.Wait()
	if caught == nil {
		return l, asNotRun(err)
	}
	if l != nil {
		r.release(ctx, l)
	}
	return nil, &exitError{code: lockrun.SignalCode(caught), err: fmt.Errorf("%v while waiting for %q", caught, r.key)}
}

// queue waits in line for the key. Even with a shorter --wait, the cluster has --timeout to
// answer. Without --wait, it has that for its first answer, and waiting has no limit then.
func (r *lockCall) queue(ctx context.Context, h *holder.Holder, waiter *waitingClient) (*holder.Lease, error) {
	began := time.Now()
	defer waiter.outage.stop()
	answering, cancel := context.WithDeadlineCause(ctx, began.Add(r.app.timeout), &timeoutError{r.app.timeout})
	defer cancel()
	if r.noLimit {
		// A call with a deadline comes first: it shares --timeout among the nodes.
		l, err := h.Acquire(answering, r.key, r.options...)
		if code := lease.CodeOf(err); code != lease.CodeHeld && code != lease.CodeRestoring && code != lease.CodeLost && lease.RetryAfter(err) == 0 {
			return l, asUnknownOutcome(err)
		}
		return r.waitInLine(ctx, h)
	}
	var waited error
	if r.wait > 0 {
		inLine, cancel := context.WithDeadlineCause(ctx, began.Add(r.wait), fmt.Errorf("--wait %s is over", brief(r.wait)))
		defer cancel()
		l, err := r.waitInLine(inLine, h)
		if !isUnanswered(err) || ctx.Err() != nil || time.Since(began) >= r.app.timeout {
			return l, err
		}
		waited = err
	}
	l, err := h.Acquire(answering, r.key, r.options...)
	if held, ok := errors.AsType[*lease.HeldError](err); ok && lease.CodeOf(waited) == lease.CodeOutcomeUnknown &&
		(held.Record.Owner == r.owner || r.slots > 0) {
		return nil, waited // the lease in the way may be the wait's own, under which nothing runs
	}
	return l, lease.KeepUnknown(waited, asUnknownOutcome(err))
}

// waitInLine waits for the key until ctx ends, and shows who has it.
func (r *lockCall) waitInLine(ctx context.Context, h *holder.Holder) (*holder.Lease, error) {
	observer := holder.WithWaitObserver(func(held lease.HeldError) {
		r.printProgress("waiting for %q, %s", held.Record.Key, queuePosition(held))
	})
	l, err := h.Await(ctx, r.key, append(slices.Clip(r.options), observer)...)
	return l, asUnknownOutcome(err)
}

// release releases the lease, which nothing needs any more. If it fails, the next owner has
// to wait for the end of the lease.
func (r *lockCall) release(ctx context.Context, l *holder.Lease) {
	timeout, left := r.app.timeout, r.ttl
	if fence, ok := errors.AsType[*lease.FencedError](l.Check()); ok {
		if fence.Reason == lease.ReasonLost {
			return
		}
		timeout, left = min(timeout, r.grace()), r.margin()
	}
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	if err := l.Release(ctx); err != nil {
		r.print("cannot release %q: %v; its lease expires after at most %s in which the cluster is available", l.Key(), err, length(left))
		return
	}
	if r.atLeast > 0 {
		r.printProgress("finished with %q, which is taken for at least %s from its grant", l.Key(), brief(r.atLeast))
		return
	}
	r.printProgress("released %q", l.Key())
}
