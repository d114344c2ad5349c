package holder

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// This file decides whether and when an [acquisition] calls the store (the cluster) again after an error. An
// acquisition is one Acquire, which fails if the key is held, or one Await (mode waitIfHeld), which waits for it.
//
// Its calls share a request ID. The store grants the key at most once per ID, and returns that grant again to a retry.
// So if a call times out, and may have been granted, a retry can find out. Until one does, q.unknownErr holds the
// timeout. If ctx ends first, [retry.GiveUp] builds a final error that says "may have been granted".
//
// The functions below pause with [retry.Sleep] for a given time, or with [retry.Wait] for a backoff that grows with
// q.failures. Both return false if ctx ends first. q.reportStillWaiting() tells the caller's [WithWaitObserver]
// function, and this holder's other waiters for the key, why the wait goes on.

// retryAfter handles the error of a call. It returns nil when it is time for the next call, and otherwise the error
// that ends the acquisition. Only Await sits out a held key or a restore. For Acquire, those errors are final.
func (q *acquisition) retryAfter(ctx context.Context, err error) error {
	waits := q.mode == waitIfHeld
	held, isHeld := errors.AsType[*lease.HeldError](err)
	restoring, isRestoring := errors.AsType[*lease.RestoringError](err)

	switch {
	case errors.Is(err, errTooLate):
		return q.retryLateGrant(ctx, err)
	case waits && isHeld:
		return q.retryHeld(ctx, held)
	case waits && isRestoring: // the cluster grants nothing for a while after a restore from a backup
		q.reportStillWaiting(err)
		if !retry.Sleep(ctx, q.holder.pollDelay(restoring.Remaining)) {
			return err
		}
		return nil
	case waits && lease.CodeOf(err) == lease.CodeRolledBack: // the cluster has lost state; wait for its restore
		if !retry.Sleep(ctx, q.holder.pollDelay(time.Second)) {
			return retry.GiveUp(ctx, err, q.unknownErr)
		}
		return nil
	case lease.RetryAfter(err) > 0:
		return q.retryThrottled(ctx, err)
	default:
		return q.retryFailure(ctx, err)
	}
}

// retryLateGrant handles a grant whose response took so long that the lease was already past its deadline: for example,
// 9 s with a TTL of 10 s and a margin of 2 s. The holder has released that lease. Acquire fails, while Await starts
// over with a new request ID, because the old one has had its one grant.
func (q *acquisition) retryLateGrant(ctx context.Context, err error) error {
	if q.mode != waitIfHeld {
		return err
	}
	if !retry.Sleep(ctx, q.holder.pollDelay(0)) {
		return err
	}
	q.req.RequestID = rand.Text()
	q.failures = 0
	return nil
}

// retryHeld continues an Await after the store has responded that somebody else still has the key. That response shows
// that the store works, and that no earlier call holds the key, so it clears q.failures and q.unknownErr.
func (q *acquisition) retryHeld(ctx context.Context, held *lease.HeldError) error {
	q.reportStillWaiting(held)
	again := q.waitAgain(ctx, held.Remaining)
	if !again {
		return fmt.Errorf("%w: %w", held, context.Cause(ctx))
	}
	q.failures = 0
	q.unknownErr = nil
	return nil
}

// retryThrottled handles a rejection that says "retry after this delay", as from an overloaded store. The pacer waits
// for that delay and, in an overload, spaces out the retries of all acquires of this holder. Setting q.throttled makes
// [acquisition.attempt] tell the pacer when a call gets through again, so that it speeds up.
func (q *acquisition) retryThrottled(ctx context.Context, err error) error {
	if errors.Is(err, lease.ErrOutcomeUnknown) {
		q.unknownErr = err
	}
	q.throttled = true
	if !q.holder.pacer.Wait(ctx, err) {
		return retry.GiveUp(ctx, err, q.unknownErr)
	}
	return nil
}

// retryFailure handles all other errors. It retries, after a backoff, if the call was not applied (ErrUnavailable), may
// have been (ErrOutcomeUnknown), or has found its own grant ended (LostError). A closed holder also reports
// ErrUnavailable, but is not retried: closing cancels ctx.
func (q *acquisition) retryFailure(ctx context.Context, err error) error {
	_, lost := errors.AsType[*lease.LostError](err)
	switch {
	case lost:
		// An earlier call was granted without a response, and that lease has ended unused. Its request ID
		// cannot be granted again, so continue with a new one.
		q.req.RequestID = rand.Text()
		q.unknownErr = nil
	case errors.Is(err, lease.ErrOutcomeUnknown):
		q.unknownErr = err
	case !errors.Is(err, lease.ErrUnavailable):
		// The error is permanent, such as "forbidden". That does not say whether an earlier call that timed out was
		// granted, so in such a case KeepUnknown() still reports an unknown outcome.
		return lease.KeepUnknown(q.unknownErr, err)
	case errors.Is(err, errClosed) && q.unknownErr == nil:
		return err
	}

	if ctx.Err() != nil {
		return retry.GiveUp(ctx, err, q.unknownErr)
	}
	if !retry.Wait(ctx, q.failures) {
		return retry.GiveUp(ctx, err, q.unknownErr)
	}
	q.failures++
	return nil
}

// waitAgain returns true when Await should ask for the held key again, or false once ctx has ended. The current owner's
// lease expires after the duration remaining.
func (q *acquisition) waitAgain(ctx context.Context, remaining time.Duration) bool {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < minWait {
		<-ctx.Done() // too little time is left for another call
	}
	// The last call asked the store to block for q.req.Wait. If it did, call again immediately. If it returned in less
	// than half that time, doing so could be a busy loop, so pause first.
	if ctx.Err() == nil && time.Since(q.calledAt) < q.req.Wait/2 {
		return retry.Sleep(ctx, q.holder.pollDelay(remaining))
	}
	return ctx.Err() == nil
}

// pollDelay returns a randomized pause before asking again for a key that should be available after the duration
// remaining. It is at most about a quarter of the TTL, since the key may be released early. A random part of
// MinRetryDelay is added, so that even pollDelay(0) pauses briefly.
func (h *Holder) pollDelay(remaining time.Duration) time.Duration {
	return core.Spread(min(remaining, h.config.TTL/4), mathrand.Int64N) + mathrand.N(core.MinRetryDelay)
}
