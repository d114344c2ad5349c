package holder

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// startAcquiring registers a call that may be granted a lease, and returns a function that ends
// the registration. After Shutdown has begun, such a call does not ask the store, but an earlier
// one can still be answered.
func (h *Holder) startAcquiring() (end func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.acquiring++
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.acquiring--
		wakeup.Signal(h.returned)
	}
}

// errReleasing says that the release of a lease that was granted during Shutdown has not been
// answered yet.
var errReleasing = fmt.Errorf("it was granted during shutdown, and its release is in flight: %w", lease.ErrUnavailable)

// releaseLate releases l, which was granted too late for its caller, and reports success.
func (h *Holder) releaseLate(ctx context.Context, l *Lease) bool {
	note := func(failed error) {
		h.mu.Lock()
		defer h.mu.Unlock()
		if delete(h.late, l); failed != nil && h.refusing && !h.closed {
			h.late[l] = failed
		}
	}
	note(errReleasing)
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(releaseGrace, h.timing.ttl))
	defer cancel()
	failed := h.releaseOne(ctx, l)
	if _, lost := asLost(failed); lost {
		failed = nil
	}
	note(failed)
	if failed != nil {
		h.log.Warn("cannot release a lease that was granted too late; it will expire", "key", l.key, "epoch", l.epoch, "error", failed)
	}
	return failed == nil
}

// unanswered returns an error if a call to acquire may be granted a lease after Shutdown has
// returned.
func (h *Holder) unanswered(ctx context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	n := h.acquiring
	for _, why := range h.late {
		if errors.Is(why, errReleasing) { // it was answered
			n--
		}
	}
	if n == 0 {
		return nil
	}
	return fmt.Errorf("%d acquires are still in flight; any lease they obtain is released or expires: %w: %w", n, lease.ErrOutcomeUnknown, endCause(ctx))
}
