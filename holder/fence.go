package holder

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// The transitions between the states of a lease. Only awaitHeld blocks.

// expiryLocked returns the earliest time at which the lease can expire. It never decreases.
func (l *Lease) expiryLocked() time.Duration {
	if l.attached {
		return max(l.end, l.session.end())
	}
	return l.end
}

func (l *Lease) deadlineLocked() time.Duration { return l.holder.timing.deadline(l.expiryLocked()) }

// progressLocked returns the state of the renewals on which the lease depends.
func (l *Lease) progressLocked() progress {
	if l.attached {
		return l.session.progress()
	}
	return l.renewals
}

// checkLocked reads the clock, fences the lease if its deadline has passed, and returns why it
// is not held, or nil.
func (l *Lease) checkLocked() *lease.FencedError { return l.checkAtLocked(l.holder.clock.Monotonic()) }

// checkAtLocked is checkLocked with a reading that many leases share, because each is a system call.
// Its nil does not prove that the lease is still held.
func (l *Lease) checkAtLocked(now time.Duration) *lease.FencedError {
	if l.fence == nil && now >= l.deadlineLocked() {
		if l.attached {
			l.session.fenced.Store(true)
		}
		cause, renewals := lease.CauseExpired, l.progressLocked()
		switch {
		case renewals.rejection != nil:
			cause = lease.CauseRejected
		case renewals.unconfirmed() || l.queued || l.requests.busy:
			cause = lease.CauseUnreachable
		}
		l.fenceLocked(lease.ReasonExpiredLocally, cause, renewals.rejection)
	}
	return l.fence
}

// fenceLocked records that the lease is not held, and cancels its context.
func (l *Lease) fenceLocked(reason lease.FenceReason, cause lease.FenceCause, rejection error) {
	if l.fence == nil && (reason == lease.ReasonExpiredLocally || reason == lease.ReasonLost) {
		l.holder.recorder.observeFence(cause)
	}
	l.fence = &lease.FencedError{Reason: reason, Cause: cause, Key: l.key, Epoch: l.epoch, Rejection: rejection}
	if l.cancel != nil {
		l.cancel(l.fence)
	}
	l.changedLocked()
	l.holder.noteChange(l)
}

// changedLocked closes the channel of nextChangeLocked.
func (l *Lease) changedLocked() {
	if l.changed != nil {
		close(l.changed)
		l.changed = nil
	}
}

// awaitHeld waits until the lease is held and returns nil. It returns the fence if the lease has
// ended, the store rejects its renewal, or ctx ends.
func (l *Lease) awaitHeld(ctx context.Context) *lease.FencedError {
	for {
		fence, changed := l.awaitable()
		if changed == nil {
			return fence
		}
		select {
		case <-changed:
		case <-ctx.Done():
			return fence
		}
	}
}

// awaitable returns why the lease is not held, or nil, and a channel that is closed when that
// changes. The channel is nil if there is nothing to wait for.
func (l *Lease) awaitable() (*lease.FencedError, chan struct{}) {
	l.mu.Lock()
	defer l.mu.Unlock()
	fence := l.checkLocked()
	if fence == nil || fence.Reason != lease.ReasonExpiredLocally || l.progressLocked().rejection != nil {
		return fence, nil
	}
	return fence, l.nextChangeLocked()
}

// nextChangeLocked returns a channel that is closed at the next change of state.
func (l *Lease) nextChangeLocked() chan struct{} {
	if l.changed == nil {
		l.changed = make(chan struct{})
	}
	return l.changed
}

// endLocked fences the lease permanently and stops its renewals. It returns false if it had
// ended before.
func (l *Lease) endLocked(reason lease.FenceReason, cause lease.FenceCause) bool {
	if fence := l.checkLocked(); fence != nil && fence.Reason != lease.ReasonExpiredLocally {
		return false
	}
	// The store has detached a lost lease, and a closed holder lets its session expire. Their work may
	// still be running, so they must not be released.
	if l.session != nil && reason == lease.ReasonReleased {
		l.session.giveUp(l)
	}
	l.fenceLocked(reason, cause, nil)
	l.detachLocked()
	l.scheduleLocked()
	l.trackLocked() // first, so that Shutdown always finds it
	l.holder.remove(l)
	return true
}

// noteEndedLocked records that a locally ended lease has also ended at the store.
func (l *Lease) noteEndedLocked() {
	if !l.ended {
		l.ended = true
		if l.session != nil {
			l.session.noteReleased(l)
		}
		l.trackLocked()
		l.changedLocked()
		l.holder.noteChange(l)
	}
}

// renewedLocked handles a successful renewal. It checks the deadline first, so that any gap in
// ownership is reported.
func (l *Lease) renewedLocked(r renewal, call callTimes, result lease.Result) {
	h, ack := l.holder, l.holder.ackOf(call, result)
	l.checkAtLocked(call.returned)
	l.end = max(l.end, ack.end())
	l.attachLocked(r, result.Record.Session)
	if l.renewals.succeed(r.number) && r.number > l.detachedAt {
		h.renewBy(ack.sent+h.timing.maxInterval(), l)
	}
	l.resumeLocked()
}

// resumeLocked lifts the fence of a lease whose deadline is in the future again.
func (l *Lease) resumeLocked() {
	switch {
	case l.fence == nil || l.fence.Reason != lease.ReasonExpiredLocally:
	case l.holder.clock.Monotonic() < l.deadlineLocked():
		l.fence = nil
		l.watchDeadlineLocked()
		l.changedLocked()
		l.holder.counts.resumed.Add(1)
		l.holder.noteChange(l)
	case l.attached:
		l.session.fenced.Store(true)
	}
}

// failedLocked handles a renewal that failed with err. The lease may still be valid.
func (l *Lease) failedLocked(r renewal, err error) {
	if h := l.holder; l.renewals.fail(r.number, err) {
		h.renewBy(h.timing.retryAt(l.end, h.clock.Monotonic(), r.size), l)
	}
	if l.renewals.rejection != nil {
		l.changedLocked()
	}
}

// lostLocked handles a LostError from the store. An evicted lease may remain at the store until it
// expires or is released.
func (l *Lease) lostLocked(rejection *lease.LostError) {
	cause := lease.CauseExpired
	switch {
	case rejection.Record.Epoch != l.epoch:
		cause = lease.CauseSuperseded
	case rejection.Record.Evicted:
		cause = lease.CauseEvicted
	}
	ended := cause != lease.CauseEvicted || rejection.Remaining == 0
	if l.fence != nil && l.fence.Reason != lease.ReasonExpiredLocally { // already released, closed or lost
		if ended {
			l.noteEndedLocked()
		}
		return
	}
	l.ended = ended
	l.endLocked(lease.ReasonLost, cause)
}

// fenceRolledBack drops the session and ends all leases. None is released: the cluster may have granted
// the same epoch again.
func (h *Holder) fenceRolledBack() {
	h.session.Store(nil)
	h.mu.Lock()
	leases := h.remainingLocked()
	h.mu.Unlock()
	for _, l := range leases {
		l.mu.Lock()
		l.endLocked(lease.ReasonLost, lease.CauseRolledBack)
		if l.fence.Reason == lease.ReasonLost {
			l.ended = true
		}
		h.mu.Lock()
		delete(h.unreleased.expiry, l)
		h.mu.Unlock()
		l.mu.Unlock()
	}
}

func asLost(err error) (*lease.LostError, bool) { return errors.AsType[*lease.LostError](err) }

// applyRenewal handles the outcome of a renewal, and returns its error.
func (l *Lease) applyRenewal(r renewal, call callTimes, outcome lease.Outcome) error {
	l.mu.Lock()
	defer l.mu.Unlock()
	result, err := outcome.Result, outcome.Err
	if err == nil && (result.Record.Epoch != l.epoch || result.Record.Owner != l.Owner()) {
		err = fmt.Errorf("response is for another grant: %w", lease.ErrOutcomeUnknown)
	}
	lost, isLost := asLost(err)
	switch {
	case err == nil:
		l.holder.counts.renewed.Add(1)
		l.floor = max(l.floor, result.Record.ForgottenAtEpoch) // raised by an operator, or by a Forget whose response was lost
		l.renewedLocked(r, call, result)
	case isLost:
		l.lostLocked(lost)
	default:
		if l.holder.lifetime.Err() == nil { // Close cancels renewals, and none is retried
			l.holder.counts.failed.Add(1)
		}
		l.failedLocked(r, err)
	}
	return err
}
