package holder

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// The store can grant a key when its caller can no longer use it: the caller has given up, the lease is already past
// its deadline, or the holder is shutting down. This file releases such "late grants". It also tracks the acquires and
// releases that are unfinished, so that [Holder.Shutdown] can report which keys may still be taken. h.core.Draining()
// is true once Shutdown or Close has begun.

// leftovers is what acquires leave behind during Shutdown. The holder's mutex guards it.
type leftovers struct {
	lateGrants map[*Lease]error // why each is not released yet
	unresolved int              // the acquires for which a cleanup could not learn whether they were granted
}

// errReleasing marks a lease that was granted during Shutdown and is being released.
var errReleasing = fmt.Errorf("it was granted during shutdown, and its release is in flight: %w", lease.ErrUnavailable)

// releaseLate releases the late grant l, and reports success. It retries until ctx ends. If the store is still
// unreachable then, releaseEventually() continues in the background, except during a shutdown.
func (h *Holder) releaseLate(ctx context.Context, l *Lease) bool {
	h.noteLate(l, errReleasing)
	err := h.retryTransient(ctx, l.sendRelease)
	h.noteLate(l, err)
	h.releaseEventually(l, err)
	if err != nil {
		h.log.Warn("cannot release a lease that was granted too late; "+
			"the key stays taken until a retry succeeds or it expires",
			"key", l.Key(), "epoch", l.Epoch(), "error", err)
	}
	return err == nil
}

// noteLate sets the error that a Shutdown in progress reports for the late grant l. A nil error means that l has been
// released, and is not reported.
func (h *Holder) noteLate(l *Lease, why error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.leftovers.lateGrants, l)
	if why != nil && h.core.Draining() && !h.closed {
		h.leftovers.lateGrants[l] = why
	}
}

// noteUnresolved records, for Shutdown, that the holder could not find out whether a canceled acquire was
// granted.
func (h *Holder) noteUnresolved() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.core.Draining() {
		h.leftovers.unresolved++
	}
}

// pendingAcquiresError returns an error if an acquire may be granted after Shutdown returns.
func (h *Holder) pendingAcquiresError(ctx context.Context) error {
	h.mu.Lock()
	defer h.mu.Unlock()
	pending := h.activities.requests() + h.leftovers.unresolved

	// Some of those are only releasing a late grant. Shutdown lists that lease separately, so do not count it twice.
	for _, why := range h.leftovers.lateGrants {
		if errors.Is(why, errReleasing) {
			pending--
		}
	}
	if pending <= 0 {
		return nil
	}
	return fmt.Errorf("%d requests are unresolved; any lease that they leave is released or expires: %w: %w",
		pending, lease.ErrOutcomeUnknown, endCause(ctx))
}
