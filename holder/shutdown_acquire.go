package holder

import (
	"context"
	"errors"
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// The store can grant a key when its caller can no longer use it: the caller has given up, the lease is already past
// its deadline, or the holder is shutting down. This file releases such "late grants".
//
// It also tracks the unfinished acquires and releases, so that [Holder.Shutdown] can report which keys may still be
// taken. That tracking starts when Shutdown or Close begins, which makes h.core.Draining() true.

// leftovers is what acquires leave behind during Shutdown. The holder's mutex guards it.
type leftovers struct {
	lateGrants map[*Lease]error // why each is not released yet
	unresolved int              // how many canceled acquires may or may not have been granted
}

// releasesInFlight counts the late grants that their acquires are still releasing.
func (l *leftovers) releasesInFlight() (n int) {
	for _, why := range l.lateGrants {
		if errors.Is(why, errReleasing) {
			n++
		}
	}
	return n
}

// errReleasing marks a lease that was granted during Shutdown and is being released.
var errReleasing = fmt.Errorf("it was granted during shutdown, and its release is in flight: %w", lease.ErrUnavailable)

// releaseLate releases the late grant l, retrying until ctx ends, and reports whether that has succeeded.
func (h *Holder) releaseLate(ctx context.Context, l *Lease) bool {
	h.setLateGrantError(l, errReleasing)
	err := h.retryTransient(ctx, l.sendRelease)
	h.setLateGrantError(l, err)
	h.releaseEventually(l, err) // if the store was unreachable, keeps trying in the background, except in a shutdown
	if err != nil {
		h.log.Warn("cannot release a lease that was granted too late; "+
			"the key stays taken until a retry succeeds or it expires",
			"key", l.Key(), "epoch", l.Epoch(), "error", err)
	}
	return err == nil
}

// setLateGrantError sets the error that a Shutdown in progress reports for the late grant l. A nil error means that l
// has been released, and is not reported.
func (h *Holder) setLateGrantError(l *Lease, why error) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.leftovers.lateGrants, l)
	shutdownInProgress := h.core.Draining() && !h.closed
	if why != nil && shutdownInProgress {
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
	// Shutdown reports each late grant separately, so the acquire that is releasing it does not count here.
	inFlight := h.activities.requests() - h.leftovers.releasesInFlight()
	pending := inFlight + h.leftovers.unresolved
	if pending <= 0 {
		return nil
	}
	return fmt.Errorf("%d requests are unresolved; any lease that they leave is released or expires: %w: %w",
		pending, lease.ErrOutcomeUnknown, endCause(ctx))
}
