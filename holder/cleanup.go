package holder

import (
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// Suppose that a caller gives up on an acquire or a release that got no response. The key may now be held in this
// holder's name, and would stay blocked until it expires. A "cleanup" is a background task that frees such a key.
//
// Two contexts of the holder limit cleanups: openCtx ends when shutdown begins, and cleanupCtx when Close stops
// waiting.

// cleanupGrace is how long Close, or a call whose context has already ended, waits for keys to be freed.
const cleanupGrace = time.Second

// graceIfEnded returns ctx, or a context with a timeout of cleanupGrace if ctx has already ended.
func graceIfEnded(ctx context.Context) (context.Context, context.CancelFunc) {
	if ctx.Err() == nil {
		return ctx, func() {}
	}
	return context.WithTimeout(context.WithoutCancel(ctx), cleanupGrace)
}

// cleanupsByKey has the cleanups in progress. The holder's mutex guards it.
type cleanupsByKey map[string]*cleanupGroup

// cleanupGroup is the cleanups of one key.
type cleanupGroup struct {
	cause   error // the error that the first caller got
	running int
	allDone chan struct{}
}

func (cs cleanupsByKey) add(key string, cause error) {
	if cs[key] == nil {
		cs[key] = &cleanupGroup{cause: cause, allDone: make(chan struct{})}
	}
	cs[key].running++
}

func (cs cleanupsByKey) remove(key string) {
	group := cs[key]
	group.running--
	if group.running == 0 {
		delete(cs, key)
		close(group.allDone)
	}
}

// startCleanup runs freeKey in the background, and returns a channel that is closed when it has returned. After
// Close, freeKey is not called.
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

	h.activities.cleanups.add(key, cause)
	h.wg.Go(func() {
		ctx, cancel := h.withCleanupTimeout(timeout)
		defer cancel()
		freeKey(ctx)

		h.mu.Lock()
		defer h.mu.Unlock()
		h.activities.cleanups.remove(key)
		close(done)
		h.noteReturnLocked()
	})
	return done
}

// withCleanupTimeout returns the context of one cleanup. It ends after timeout, one TTL after Shutdown begins, or
// when Close stops waiting, whichever comes first.
func (h *Holder) withCleanupTimeout(timeout time.Duration) (context.Context, context.CancelFunc) {
	ctx, cancel := context.WithTimeout(h.cleanupCtx, timeout)
	unbind := context.AfterFunc(h.openCtx, func() { // runs when shutdown begins
		wakeup.Sleep(ctx, h.config.TTL)
		cancel()
	})
	return ctx, func() {
		unbind()
		cancel()
	}
}

// awaitCleanup waits for the cleanups of key. Otherwise, a caller that gives up on an acquire and tries again could
// find the key held by its own abandoned grant.
func (h *Holder) awaitCleanup(ctx context.Context, key string) error {
	h.mu.Lock()
	c := h.activities.cleanups[key]
	h.mu.Unlock()
	if c == nil {
		return nil
	}
	select {
	case <-c.allDone:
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
	for h.activities.requests() > 0 && ctx.Err() == nil && h.cleanupCtx.Err() == nil {
		returned := h.activities.returned // closed when the next of them returns
		h.mu.Unlock()
		select {
		case <-returned:
		case <-ctx.Done():
		}
		h.mu.Lock()
	}
	h.cancelCleanups()
}
