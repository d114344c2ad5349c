package holder

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// The transitions between the states of a lease. Only awaitHeld blocks.

func (l *Lease) deadlineLocked() time.Duration { return l.holder.timing.deadline(l.end) }

// checkLocked reads the clock, fences the lease if its deadline has passed, and returns why it
// is not held, or nil.
func (l *Lease) checkLocked() *lease.FencedError { return l.checkAtLocked(l.holder.clock.Monotonic()) }

// checkAtLocked is checkLocked with a reading that many leases share, because each is a system call.
// Its nil does not prove that the lease is still held.
func (l *Lease) checkAtLocked(now time.Duration) *lease.FencedError {
	if l.fence == nil && now >= l.deadlineLocked() {
		cause := lease.CauseExpired
		switch {
		case l.rejection != nil:
			cause = lease.CauseRejected
		case l.started > l.succeeded || l.queued || l.requests.busy:
			cause = lease.CauseUnreachable
		}
		l.fenceLocked(lease.ReasonExpiredLocally, cause)
	}
	return l.fence
}

// fenceLocked records that the lease is not held, and cancels its context.
func (l *Lease) fenceLocked(reason lease.FenceReason, cause lease.FenceCause) {
	if l.fence == nil && (reason == lease.ReasonExpiredLocally || reason == lease.ReasonLost) {
		l.holder.recorder.observeFence(cause)
	}
	l.fence = &lease.FencedError{Reason: reason, Cause: cause, Key: l.key, Epoch: l.epoch}
	if cause == lease.CauseRejected {
		l.fence.Rejection = l.rejection
	}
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
	if fence == nil || fence.Reason != lease.ReasonExpiredLocally || l.rejection != nil {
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
	l.fenceLocked(reason, cause)
	l.trackLocked() // first, so that Shutdown always finds it
	l.holder.remove(l)
	return true
}

// noteEndedLocked records that a locally ended lease has also ended at the store.
func (l *Lease) noteEndedLocked() {
	if !l.ended {
		l.ended = true
		l.trackLocked()
		l.changedLocked()
		l.holder.noteChange(l)
	}
}

// renewedLocked handles a successful renewal. It checks the deadline first, so that any gap in
// ownership is reported.
func (l *Lease) renewedLocked(number uint64, p renewalAck, returned time.Duration) {
	l.checkAtLocked(returned)
	l.succeeded = max(l.succeeded, number)
	l.rejection = nil
	l.end = max(l.end, p.end())
	if l.fence != nil && l.fence.Reason == lease.ReasonExpiredLocally && l.holder.clock.Monotonic() < l.deadlineLocked() {
		l.fence = nil
		l.watchDeadlineLocked()
		l.changedLocked()
		l.holder.counts.resumed.Add(1)
		l.holder.noteChange(l)
	}
	if number == l.started {
		l.renewByLocked(p.sent + l.holder.timing.maxInterval())
	}
}

// failedLocked handles a renewal that failed with err. The lease may still be valid.
func (l *Lease) failedLocked(number uint64, err error) {
	if number < l.succeeded {
		return
	}
	l.rejection = nil
	if !retry.Unserved(err) && lease.CodeOf(err) != "" {
		l.rejection = err
		l.changedLocked()
	}
	if number == l.started {
		now, t := l.holder.clock.Monotonic(), l.holder.timing
		delay := t.retryDelay(t.left(l.end, now))
		if l.inBulk {
			delay = max(delay, t.bulkRetryDelay())
		}
		l.renewByLocked(now + delay)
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

// fenceRolledBack ends all leases. None is released: the cluster may have granted the same epoch again.
func (h *Holder) fenceRolledBack() {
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
func (l *Lease) applyRenewal(number uint64, call callTimes, outcome lease.Outcome) error {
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
		l.renewedLocked(number, l.holder.ackOf(call, result), call.returned)
	case isLost:
		l.lostLocked(lost)
	default:
		if l.holder.lifetime.Err() == nil { // Close cancels renewals, and none is retried
			l.holder.counts.failed.Add(1)
		}
		l.failedLocked(number, err)
	}
	if number == l.started {
		l.inBulk = false
	}
	return err
}
