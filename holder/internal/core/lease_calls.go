package core

import (
	"errors"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file updates a lease's state for the three calls that the user can make on it: renew, release, and forget,
// which declares the key's data erased. The core does no I/O. Package holder sends the request to the store, and
// calls these methods around it:
//
//	renew    BeginCall, (wait), CheckCall, Renew, (send), Renewed, EndCall
//	forget   BeginCall, (wait), CheckCall, (send), Forgotten, EndCall
//	release  GiveUp, (wait), ReleaseRequest, (send), Released
//
// The wait is for the earlier calls on the same lease, which are sent one at a time.
//
// A lease's "end" is the earliest time at which the store can let it expire.

// BeginCall counts a renewal or a forget as pending. If the call is not allowed, it returns l.fence, the error that
// says why the lease is not held.
func (c *Core) BeginCall(l *Lease, op lease.Op) error {
	allowed := l.phase.Active() // held, or fenced but not lost, in which case a renewal can resume it
	if op == lease.OpForget {
		allowed = l.phase == Held
	}
	if !allowed {
		return l.fence
	}
	l.calls++
	return nil
}

// CheckCall returns nil if a queued call may be sent now.
//
// It is more lenient than BeginCall. Suppose that the user calls Forget and then Release, while an earlier call is in
// flight. The lease leaves the phase Held immediately, but the queued forget must still be sent. So CheckCall tests the
// deadline instead of that phase.
func (c *Core) CheckCall(l *Lease, op lease.Op) error {
	tooLateToForget := op == lease.OpForget && c.pastDeadline(l)
	if l.phase.Ended() || tooLateToForget {
		return l.fence
	}
	return nil
}

// EndCall ends a call that [Core.BeginCall] has registered.
func (c *Core) EndCall(l *Lease) { l.calls-- }

// Forgotten handles the outcome of a forget.
func (c *Core) Forgotten(l *Lease, outcome lease.Outcome) {
	lost, isLost := errors.AsType[*lease.LostError](outcome.Err)
	switch {
	case outcome.Err == nil:
		c.forgetSucceeded(l, outcome.Result)
	case isLost:
		c.lose(l, lost)
	case errors.Is(outcome.Err, lease.ErrOutcomeUnknown):
		// The forget may have been applied. Renew immediately: ForgottenAtEpoch in the response shows whether it was.
		c.detach(l, c.now)
	}
}

func (c *Core) forgetSucceeded(l *Lease, result lease.Result) {
	l.forgottenAt = max(l.forgottenAt, result.Record.ForgottenAtEpoch)
	c.publish(l)

	// After a forget, the store takes the lease out of its session, so the lease needs a renewal of its own.
	lastRenewed := l.end() - c.config.TTL // each renewal sets the end about one TTL ahead
	renewalDue := lastRenewed + c.config.maxInterval()
	c.detach(l, renewalDue)
}

// KeepFor keeps the key of l taken until d has passed, plus 1% for clock drift, even if l is released before then.
func (c *Core) KeepFor(l *Lease, d time.Duration) { l.keepUntil = c.now + d + d/100 }

// WorkDone records that the work under l has stopped, so that a release may free the key immediately.
func (c *Core) WorkDone(l *Lease) { l.unsupervised = false }

// GiveUp stops holding l, and returns the timeout for its release. It must come before the release is sent, because
// the next owner can start as soon as the store has applied that (the rule StopBeforeRelease in docs/spec).
func (c *Core) GiveUp(l *Lease) time.Duration {
	if l.phase.Active() {
		c.carryRelease(l) // adds the release to the session's renewals, in case the direct request fails
		c.deactivate(l, Releasing, lease.CauseReleased)
	}
	return c.config.releaseTimeout(l.ownEnd, c.now)
}

// ReleaseRequest returns the request that releases l. It follows [Core.GiveUp].
func (c *Core) ReleaseRequest(l *Lease) lease.ReleaseRequest {
	req := lease.ReleaseRequest{Key: l.Key, Owner: c.config.Owner, Epoch: l.Epoch}
	if l.keepUntil != 0 { // KeepFor was called, so the store must keep the key taken for the rest of that time
		req.Keep = min(max(l.keepUntil-c.now, 0), lease.MaxTTL)
	}
	if l.unsupervised { // work that has just passed a check has one margin to stop, as it has at a deadline
		req.Keep = max(req.Keep, c.config.Margin)
	}
	return req
}

// Released handles the outcome of a release. It returns nil if there is nothing left to release.
func (c *Core) Released(l *Lease, err error) error {
	_, alreadyEnded := errors.AsType[*lease.LostError](err)
	if err != nil && !alreadyEnded {
		return err
	}
	c.enterFinalPhase(l)
	return nil
}

// ExpiresWithin returns how long the store may keep l if it is not released.
func (c *Core) ExpiresWithin(l *Lease) time.Duration {
	if l.mayHaveUncountedRenewal() { // the store may have applied it just now
		return c.config.TTL
	}
	end := l.ownEnd
	if s := l.attachment.requested; s != nil { // l has asked to join session s, which may be extending it
		end = max(end, s.end)
	}
	return max(0, end-c.now)
}

// mayHaveUncountedRenewal reports whether the store may have extended l beyond the end that the holder knows.
func (l *Lease) mayHaveUncountedRenewal() bool {
	userCallPending := l.calls > 0 // it may be a renewal
	if l.renewals.unconfirmed() || userCallPending {
		return true
	}
	s := l.attachment.requested
	if s == nil {
		return false
	}
	// Even a successful renewal of the session counts only once all pages of its detachments have arrived.
	return s.renewals.unconfirmed() || s.awaitsDetachments()
}
