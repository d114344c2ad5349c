package holder

import (
	"context"
)

// activities is what Shutdown waits for, so that it neither releases a lease that is in use, nor misses one that is
// about to be granted. The holder's mutex guards it.
type activities struct {
	working   map[*Lease]struct{} // the leases under which Run is running a work function
	acquiring int                 // the number of acquires in flight
	cleanups  cleanupsByKey       // background tasks that free keys which callers have given up
	// returned is closed and replaced whenever an activity returns during Shutdown or Close.
	returned chan struct{}
}

func newActivities() activities {
	return activities{working: map[*Lease]struct{}{}, cleanups: cleanupsByKey{}, returned: make(chan struct{})}
}

func (a *activities) hasWork(l *Lease) bool {
	_, working := a.working[l]
	return working
}

// requests counts the acquires in flight, and the keys that are being cleaned up.
func (a *activities) requests() int { return a.acquiring + len(a.cleanups) }

func (a *activities) inProgress() bool { return len(a.working)+a.requests() > 0 }

// registerWork registers work under l. If it returns false, the holder is closing and the work must
// not start.
func (h *Holder) registerWork(l *Lease) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.core.Draining() {
		return false
	}
	h.activities.working[l] = struct{}{}
	return true
}

// unregisterWork records that the work under l has returned. The caller must then release l, except while Shutdown is
// in progress: Shutdown releases l itself, in a batch.
func (h *Holder) unregisterWork(l *Lease) (mustRelease bool) {
	h.mu.Lock()
	defer h.mu.Unlock()
	delete(h.activities.working, l)
	h.noteReturnLocked()
	shutdownInProgress := h.core.Draining() && !h.closed
	return !shutdownInProgress
}

// startAcquiring registers an acquire and returns a function that unregisters it. Shutdown waits
// for registered acquires, since they may still be granted.
func (h *Holder) startAcquiring() (end func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.activities.acquiring++
	return func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.activities.acquiring--
		h.noteReturnLocked()
	}
}

// noteReturnLocked wakes Shutdown and Close, because an activity has returned.
func (h *Holder) noteReturnLocked() {
	if h.core.Draining() {
		close(h.activities.returned)
		h.activities.returned = make(chan struct{})
	}
}

// awaitReturn waits until an activity returns. The caller passes the channel h.activities.returned, which it has read
// under the mutex. The result is false if ctx ends or the holder is closed first.
func (h *Holder) awaitReturn(ctx context.Context, activityReturned <-chan struct{}) bool {
	// Work that calls Shutdown with a context that never ends would wait for itself forever.
	const warning = "Shutdown is still waiting for work or requests; work that calls it must pass its own context"
	cancelWarning := h.warnIfBlocked(warning)
	defer cancelWarning()
	select {
	case <-activityReturned:
		return true
	case <-h.lifetime.Done():
	case <-ctx.Done():
	}
	return false
}
