package holder

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// The store may grant an acquire whose caller gives up before the response arrives. The key would then stay taken, with
// nobody using it. So a background task, the "cleanup", undoes the abandoned acquire:
//
//   1. It sends the request again, with the same request ID. If the original was granted, the store returns that grant.
//   2. It releases any grant that comes back.

const (
	// finalWait is the Wait of the repeated request, if the abandoned acquire was waiting for a held key. The original
	// request may still be in the leader's queue, and be granted later. Only a request that also waits replaces it
	// there, so finalWait is short, but not 0.
	finalWait = 20 * time.Millisecond
	// maxUntimedCleanups limits the cleanups that run without a timeout, which would otherwise pile up in a long
	// outage. Cleanups beyond the limit give up after a TTL. The first ones matter most: an acquire that was in flight
	// when the outage began may have been granted, while one that was sent during the outage was not.
	maxUntimedCleanups = 1000
)

// resolution is what a cleanup has found out about an abandoned acquire.
type resolution int

const (
	unresolved  resolution = iota // it may still hold the key
	grantEnded                    // its grant was released, or had already ended
	heldByOther                   // another lease has the key
)

// abandonment is the state of the cleanup of an [acquisition], which is one acquire of the holder.
type abandonment struct {
	unknownErr error // the "outcome unknown" error with which the acquisition has failed
	done       <-chan struct{}

	// Read these only after done is closed.
	resolution resolution
	heldErr    error // for heldByOther
}

// err returns the error for the acquire of key, given what the cleanup has found out. ErrUnavailable tells the caller
// that the acquire has left no lease behind.
func (a *abandonment) err(key string) error {
	switch a.resolution {
	case grantEnded:
		return fmt.Errorf("acquire %q: %w", key, lease.ErrUnavailable)
	case heldByOther:
		return a.heldErr
	default:
		return a.unknownErr
	}
}

// abandon undoes q in the background, after q has failed with an unknown outcome. If the holder is closed, no cleanup
// runs, and q stays unresolved.
func (q *acquisition) abandon(unknownErr error) {
	q.abandoned = abandonment{unknownErr: unknownErr}
	q.abandoned.done = q.holder.startCleanup(q.req.Key, unknownErr, q.cleanupTimeout(), func(ctx context.Context) {
		q.abandoned.resolution, q.abandoned.heldErr = q.undo(ctx)
	})
}

// undo repeats the request, and releases any grant that comes back.
func (q *acquisition) undo(ctx context.Context) (_ resolution, heldErr error) {
	h := q.holder
	result, err := q.resendRequest(ctx)
	switch {
	case err == nil:
		released := h.releaseLate(ctx, h.newLease(result.Record))
		if !released {
			return unresolved, nil
		}
		return grantEnded, nil
	case lease.CodeOf(err) == lease.CodeHeld:
		return heldByOther, err
	case lease.CodeOf(err) == lease.CodeLost:
		return grantEnded, nil
	default:
		h.noteUnresolved()
		h.log.Warn("cannot determine whether an abandoned acquire was granted; if so, it will expire",
			"key", q.req.Key, "within", q.req.TTL, "error", err)
		return unresolved, nil
	}
}

// cleanupTimeout returns the timeout for the cleanup of q. There is usually none. The cluster clock pauses in an
// outage, so an unwanted grant does not expire meanwhile, and must still be released afterward.
func (q *acquisition) cleanupTimeout() time.Duration {
	h := q.holder
	h.mu.Lock()
	defer h.mu.Unlock()
	tooMany := len(h.activities.cleanups) >= maxUntimedCleanups
	keyHasCleanup := h.activities.cleanups[q.req.Key] != nil
	if tooMany || keyHasCleanup {
		return q.req.TTL
	}
	return core.Never
}

// resendRequest sends the request of q again, with the same request ID, until the store responds. If the original
// request was granted, the result is that grant.
func (q *acquisition) resendRequest(ctx context.Context) (lease.Result, error) {
	h, req := q.holder, q.req
	// If the original was not granted and the key is free, this request causes an unwanted grant. Give that grant
	// the holder's normal TTL, because WithAtLeast may have raised req.TTL to hours.
	req.TTL = h.config.TTL
	if req.Wait > 0 {
		req.Wait = finalWait
		req.Waited = min(time.Since(q.beganAt), lease.MaxWait) // the leader keeps the request with the highest Waited
	}
	var result lease.Result
	err := h.retryTransient(ctx, func(ctx context.Context) (err error) {
		observer := h.newAttemptObserver(nil)
		result, err = h.store.Acquire(ctx, req)
		observer.finished(err)
		return err
	})
	return result, err
}

// retryTransient repeats call until its result is final or ctx ends. Each attempt has a timeout of one TTL.
func (h *Holder) retryTransient(ctx context.Context, call func(context.Context) error) error {
	for n := 0; ; n++ {
		bounded, cancel := context.WithTimeout(retry.For(ctx, retry.Recovery), h.config.TTL)
		err := call(bounded)
		cancel()
		delay := protocol.RetryAfter(err)
		code := lease.CodeOf(err)
		transient := delay > 0 || code == lease.CodeUnavailable || code == lease.CodeOutcomeUnknown
		if !transient || errors.Is(err, retry.ErrClientClosed) {
			return err
		}

		// Wait for the delay that the store has asked for, if any, and then for the usual backoff.
		if !wakeup.Sleep(ctx, delay) {
			return err
		}
		if !retry.Wait(ctx, n) {
			return err
		}
	}
}

// awaitDefiniteError returns the most definite error for q, which has ended with err. If the outcome was unknown, it
// waits briefly for the cleanup, which may establish that q holds no key.
func (q *acquisition) awaitDefiniteError(ctx context.Context, err error) error {
	if !errors.Is(err, lease.ErrOutcomeUnknown) {
		return err
	}
	select {
	case <-q.abandoned.done:
		return retry.GiveUp(ctx, q.abandoned.err(q.req.Key), nil)
	case <-time.After(releaseGrace):
		return err
	}
}
