package holder

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// startAcquiring registers an acquire and returns a function that unregisters it. Shutdown waits
// for registered acquires, since they may still be granted.
func (h *Holder) startAcquiring() (end func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.acquiring++
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.acquiring--
		h.noteReturnLocked()
	}
}

// errReleasing marks a lease that was granted during Shutdown and is being released.
var errReleasing = fmt.Errorf("it was granted during shutdown, and its release is in flight: %w", lease.ErrUnavailable)

// releaseLate releases l, which was granted too late for its caller, and reports success. It
// retries until ctx ends.
func (h *Holder) releaseLate(ctx context.Context, l *Lease) bool {
	h.noteLate(l, errReleasing)
	failed := h.retryTransient(ctx, l.sendRelease)
	h.noteLate(l, failed)
	h.releaseEventually(l, failed)
	if failed != nil {
		h.log.Warn("cannot release a lease that was granted too late; "+
			"the key stays taken until a retry succeeds or it expires",
			"key", l.Key(), "epoch", l.Epoch(), "error", failed)
	}
	return failed == nil
}

// noteLate records, for Shutdown, why the late grant l is not released. why is nil once it is.
func (h *Holder) noteLate(l *Lease, why error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.late, l)
	if why != nil && h.core.Draining() && !h.closed {
		h.late[l] = why
	}
}

// noteUnresolved records, for Shutdown, an abandoned acquire whose outcome stays unknown.
func (h *Holder) noteUnresolved() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.core.Draining() {
		h.unresolved++
	}
}

// pendingAcquiresError returns an error if an acquire may be granted after Shutdown returns.
func (h *Holder) pendingAcquiresError(ctx context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := h.acquiring + len(h.cleanups) + h.unresolved
	for _, why := range h.late {
		if errors.Is(why, errReleasing) { // its outcome is known
			n--
		}
	}
	if n <= 0 {
		return nil
	}
	return fmt.Errorf("%d requests are unresolved; any lease that they leave is released or expires: %w: %w",
		n, lease.ErrOutcomeUnknown, endCause(ctx))
}
