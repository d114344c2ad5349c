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

const (
	// cleanupGrace is how long a caller that does not want to wait still waits for keys to be freed.
	cleanupGrace = time.Second
	// finalWait is the length of the poll that follows a canceled wait. Unlike a plain acquire, it
	// replaces the earlier poll at a leader that has not seen the cancellation yet.
	finalWait = 20 * time.Millisecond
	// maxLastingCleanups limits the abandoned acquires that are resolved however long an outage lasts. Those from
	// its beginning matter, because the later ones cannot have been granted.
	maxLastingCleanups = 1000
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

// startCleanup runs free in the background, for at most limit, and at most a TTL into Shutdown. It
// returns a channel that is closed when free has returned. After Close, free is not called.
func (h *Holder) startCleanup(
	key string, cause error, limit time.Duration, free func(context.Context),
) <-chan struct{} {
	done := make(chan struct{})
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.cleaning.Err() != nil {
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
		ctx, cancel := context.WithTimeout(h.cleaning, limit)
		defer cancel()
		unbind := context.AfterFunc(h.open, func() {
			retry.Sleep(ctx, h.config.TTL)
			cancel()
		})
		defer unbind()

		free(ctx)

		h.mu.Lock()
		defer h.mu.Unlock()
		c.tasks--
		if c.tasks == 0 {
			delete(h.cleanups, key)
			close(c.done)
		}
		close(done)
		h.noteReturnLocked()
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

// finishCleanups gives canceled acquires and cleanups until ctx ends, and then stops the cleanups.
func (h *Holder) finishCleanups(ctx context.Context) {
	h.mu.Lock()
	defer h.mu.Unlock()
	for h.acquiring+len(h.cleanups) > 0 && ctx.Err() == nil && h.cleaning.Err() == nil {
		returned := h.returned
		h.mu.Unlock()
		select {
		case <-returned:
		case <-ctx.Done():
		}
		h.mu.Lock()
	}
	h.cancelCleaning()
}

// abandon releases, in the background, any grant of q, which has failed with an unknown outcome.
func (q *acquisition) abandon(unknown error) {
	h := q.holder
	q.resolved = unknown
	q.undone = h.startCleanup(q.req.Key, unknown, q.cleanupLimit(), q.undo)
}

// undo finds out whether q was granted, and releases the grant. If q then definitely holds no key, undo
// replaces q.resolved with an error that says so.
func (q *acquisition) undo(ctx context.Context) {
	h := q.holder
	notHeld := fmt.Errorf("acquire %q: %w", q.req.Key, lease.ErrUnavailable)

	result, err := q.repeat(ctx)
	switch {
	case err == nil:
		released := h.releaseLate(ctx, h.newLease(result.Record))
		if released {
			q.resolved = notHeld
		}
	case lease.CodeOf(err) == lease.CodeHeld:
		q.resolved = err
	case lease.CodeOf(err) == lease.CodeLost:
		q.resolved = notHeld
	default:
		h.noteUnresolved()
		h.log.Warn("cannot determine whether an abandoned acquire was granted; if so, it will expire",
			"key", q.req.Key, "within", q.req.TTL, "error", err)
	}
}

// cleanupLimit returns how long to look for a grant of q. There is usually no limit, because the cluster
// clock pauses in an outage, so the grant does not expire.
func (q *acquisition) cleanupLimit() time.Duration {
	h := q.holder
	h.mu.Lock()
	defer h.mu.Unlock()
	if len(h.cleanups) < maxLastingCleanups && h.cleanups[q.req.Key] == nil {
		return core.Never
	}
	return q.req.TTL
}

// repeat sends the request of q again until it is served. The cluster releases the grant of a
// canceled wait only if it has not sent the response yet. The request ID reveals the other grants.
func (q *acquisition) repeat(ctx context.Context) (lease.Result, error) {
	h, req := q.holder, q.req
	req.TTL = h.config.TTL // if the key is free, this request is granted, and must not have the TTL of WithAtLeast
	req.OnAttempt = nil
	if req.Wait > 0 {
		req.Wait = finalWait
		req.Waited = min(time.Since(q.since), lease.MaxWait)
	}
	var result lease.Result
	err := h.retryTransient(ctx, func(ctx context.Context) (err error) {
		t := h.newAttemptObserver(nil)
		result, err = h.store.Acquire(ctx, req)
		t.finished(err)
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

		if !retry.Sleep(ctx, delay) {
			return err
		}
		if !retry.Wait(ctx, n) {
			return err
		}
	}
}

// awaitUndone returns err, the error of q. If q was abandoned, it waits briefly for the outcome.
func (q *acquisition) awaitUndone(ctx context.Context, err error) error {
	if !errors.Is(err, lease.ErrOutcomeUnknown) {
		return err
	}
	select {
	case <-q.undone:
		return retry.GiveUp(ctx, q.resolved, nil)
	case <-time.After(releaseGrace):
		return err
	}
}
