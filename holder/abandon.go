package holder

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/core"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// A caller can give up on an acquire or a release before its outcome is known. The key could then stay
// taken, with nobody using it, until the lease expires. To avoid that, the holder completes the call in a
// background task, called a cleanup.
//
// For example, the store grants an acquire, but the caller's context ends before the response arrives. The
// caller gets ErrOutcomeUnknown, and its [acquisition], the state of that call, is "abandoned". The cleanup
// sends the request again with the same request ID, for which the store returns the existing grant. It then
// releases that grant.
//
// Two contexts of the holder limit cleanups. openCtx ends when Shutdown or Close begins, and cleanupCtx when
// they stop waiting for cleanups.

const (
	// cleanupGrace is how long Close, or a call whose context has already ended, waits for keys to be freed.
	cleanupGrace = time.Second
	// finalWait is how long a cleanup waits in the key's queue, if the abandoned acquire was waiting there. It cannot
	// be 0: the old request may still be queued at the leader and be granted later, and only a request that also waits
	// replaces it.
	finalWait = 20 * time.Millisecond
	// maxUntimedCleanups limits the cleanups that run without a timeout, which would otherwise pile up in a long
	// outage. Later cleanups give up after a TTL. They matter less, because an acquire that was sent when the cluster
	// was already down was not granted.
	maxUntimedCleanups = 1000
)

// graceIfEnded returns ctx, or a context with a timeout of cleanupGrace if ctx has already ended.
func graceIfEnded(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Err() == nil {
		return ctx, func() {}
	}
	return context.WithTimeout(context.WithoutCancel(ctx), cleanupGrace)
}

// cleanup stands for the background tasks that free a key.
type cleanup struct {
	cause error         // the error that the first caller got
	tasks int           // how many are running
	done  chan struct{} // closed when the last has returned
}

// startCleanup runs freeKey in the background, and returns a channel that is closed when it has returned. The
// context of freeKey ends after timeout, or one TTL after Shutdown begins. After Close, freeKey is not called.
func (h *Holder) startCleanup(
	key string, cause error, timeout time.Duration, freeKey func(context.Context),
) <-chan struct{} {
	done := make(chan struct{})
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.cleanupCtx.Err() != nil {
		close(done)
		return done
	}

	c := h.cleanups[key]
	if c == nil {
		c = &cleanup{cause: cause, done: make(chan struct{})}
		h.cleanups[key] = c
	}

	c.tasks++
	h.wg.Go(func() {
		ctx, cancel := context.WithTimeout(h.cleanupCtx, timeout)
		defer cancel()
		unbind := context.AfterFunc(h.openCtx, func() {
			retry.Sleep(ctx, h.config.TTL)
			cancel()
		})
		defer unbind()

		freeKey(ctx)

		h.mu.Lock()
		defer h.mu.Unlock()
		c.tasks--
		if c.tasks == 0 {
			delete(h.cleanups, key)
			close(c.done)
		}
		close(done)
		h.noteReturnLocked() // wakes Shutdown and finishCleanups
	})
	return done
}

// awaitCleanup waits for the cleanups of key, so that a retry is not rejected because of the grant
// that it has just abandoned.
func (h *Holder) awaitCleanup(ctx context.Context, key string) error {
	h.mu.Lock()
	c := h.cleanups[key]
	h.mu.Unlock()
	if c == nil {
		return nil
	}
	select {
	case <-c.done:
		return nil
	case <-ctx.Done():
		return retry.GiveUp(ctx, fmt.Errorf("acquire %q: %w; an earlier call is still unresolved: %v",
			key, lease.ErrUnavailable, c.cause), nil)
	}
}

// finishCleanups is part of Close. It waits until all acquires and cleanups have returned or ctx ends, and then
// cancels the remaining cleanups.
func (h *Holder) finishCleanups(ctx context.Context) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for h.acquiring+len(h.cleanups) > 0 && ctx.Err() == nil && h.cleanupCtx.Err() == nil {
		returned := h.activityReturned // closed when the next of them returns
		h.mu.Unlock()
		select {
		case <-returned:
		case <-ctx.Done():
		}
		h.mu.Lock()
	}
	h.cancelCleanups()
}

// abandon starts the cleanup of q, which has failed with an unknown outcome. Once q.cleanupDone is closed,
// q.resolvedErr has what the cleanup could find out.
func (q *acquisition) abandon(unknownErr error) {
	h := q.holder
	q.resolvedErr = unknownErr
	q.cleanupDone = h.startCleanup(q.req.Key, unknownErr, q.cleanupTimeout(), q.undo)
}

// undo makes sure that q holds no key. It repeats the request, and releases any grant that comes back. There is nothing
// to release if another lease has the key (CodeHeld), or if q's grant has already ended (CodeLost). In all three cases,
// it replaces the "outcome unknown" in q.resolvedErr with a definite failure.
func (q *acquisition) undo(ctx context.Context) {
	h := q.holder
	notHeldErr := fmt.Errorf("acquire %q: %w", q.req.Key, lease.ErrUnavailable)

	result, err := q.resendRequest(ctx)
	switch {
	case err == nil:
		released := h.releaseLate(ctx, h.newLease(result.Record))
		if released {
			q.resolvedErr = notHeldErr
		}
	case lease.CodeOf(err) == lease.CodeHeld:
		q.resolvedErr = err
	case lease.CodeOf(err) == lease.CodeLost:
		q.resolvedErr = notHeldErr
	default:
		h.noteUnresolved()
		h.log.Warn("cannot determine whether an abandoned acquire was granted; if so, it will expire",
			"key", q.req.Key, "within", q.req.TTL, "error", err)
	}
}

// cleanupTimeout returns the timeout for the cleanup of q. There is usually none: the cluster clock pauses in an
// outage, so a grant still blocks its key afterward, however long the outage was. The timeout is a TTL if there
// are too many cleanups, or the key already has one.
func (q *acquisition) cleanupTimeout() time.Duration {
	h := q.holder
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.cleanups) < maxUntimedCleanups && h.cleanups[q.req.Key] == nil {
		return core.Never
	}
	return q.req.TTL
}

// resendRequest sends the request of q again, with the same request ID, until the store responds. If the original
// request was granted, the result is that grant.
func (q *acquisition) resendRequest(ctx context.Context) (lease.Result, error) {
	h, req := q.holder, q.req
	// If the key is free, this request causes a new grant. WithAtLeast may have raised the TTL to hours, which
	// that unwanted grant must not get.
	req.TTL = h.config.TTL
	req.OnAttempt = nil
	if req.Wait > 0 {
		req.Wait = finalWait
		req.Waited = min(time.Since(q.beganAt), lease.MaxWait)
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

// retryTransient repeats call, with a timeout of a TTL, until its result is final or ctx ends.
func (h *Holder) retryTransient(ctx context.Context, call func(context.Context) error) error {
	for n := 0; ; n++ {
		bounded, cancel := context.WithTimeout(ctx, h.config.TTL)
		err := call(bounded)
		cancel()
		delay := lease.RetryAfter(err)
		code := lease.CodeOf(err)
		transient := delay > 0 || code == lease.CodeUnavailable || code == lease.CodeOutcomeUnknown
		if !transient {
			return err
		}

		// Wait for the delay that the store has asked for, if any, and then for the usual backoff.
		if !retry.Sleep(ctx, delay) {
			return err
		}
		if !retry.Wait(ctx, n) {
			return err
		}
	}
}

// awaitUndone returns the most definite error for q, which has ended with err. If the outcome was unknown, it
// waits briefly for the cleanup, which may establish that q holds no key.
func (q *acquisition) awaitUndone(ctx context.Context, err error) error {
	if !errors.Is(err, lease.ErrOutcomeUnknown) {
		return err
	}
	select {
	case <-q.cleanupDone:
		return retry.GiveUp(ctx, q.resolvedErr, nil)
	case <-time.After(releaseGrace):
		return err
	}
}
