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

// This file decides whether and when an [acquisition], one Acquire or Await, calls the store again after an
// error.
//
// Its calls share a request ID, for which the store grants the key at most once. A call without a response may
// have been granted, so its error is kept in q.unknownErr until a later response settles that. If ctx ends first,
// [retry.GiveUp] reports the outcome as unknown.

// retryAfter handles the error of a call. It returns nil when it is time for the next call, and
// otherwise the error that ends the acquisition.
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

// retryLateGrant is retryAfter for a grant that arrived too late. A wait starts over as a new request.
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

// retryHeld is retryAfter for a wait that has returned while the key is still held.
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

// retryThrottled is retryAfter for an error with which the store asks for a delay.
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

// retryFailure is retryAfter for all other errors. It backs off after those that are transient.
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
		// A retry would fail in the same way. The outcome stays unknown unless err rules out an earlier grant.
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

// waitAgain returns true when it is time to resume a wait: immediately, or after a delay if the
// store did not wait. It returns false if ctx has ended or leaves no time for a response.
func (q *acquisition) waitAgain(ctx context.Context, remaining time.Duration) bool {
	if deadline, ok := ctx.Deadline(); ok && time.Until(deadline) < minWait {
		<-ctx.Done() // too little time is left for another call
	}
	// A call that returned in less than half of its Wait did not wait. Repeating it immediately would be a busy
	// loop.
	if ctx.Err() == nil && time.Since(q.calledAt) < q.req.Wait/2 {
		return retry.Sleep(ctx, q.holder.pollDelay(remaining))
	}
	return ctx.Err() == nil
}

// pollDelay returns the delay before retrying a key that is held for at most remaining. It is at most about a
// quarter of the TTL, since the key may be released early. The last term adds jitter even if remaining is 0.
func (h *Holder) pollDelay(remaining time.Duration) time.Duration {
	return core.Spread(min(remaining, h.config.TTL/4), mathrand.Int64N) + mathrand.N(core.MinRetryDelay)
}
