package core

import (
	"errors"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file handles the three calls that the user can make on a lease. Package holder uses its methods in these
// orders:
//
//	renew    BeginCall, CheckCall, Renew, Renewed, EndCall
//	forget   BeginCall, CheckCall, Forgotten, EndCall
//	release  GiveUp, and then ReleaseRequest and Released for each attempt
//
// It sends the calls on one lease one at a time, so a call can wait in a queue between BeginCall and
// CheckCall. If a call is not allowed, they return l.fence, the error that says why the lease is not held.
//
// A forget declares the key's state erased. It raises the key's "floor", the highest epoch whose state counts
// as erased, to the lease's epoch.

// BeginCall registers a renewal or forget that the user queues, or returns why it is not allowed. A forget
// requires a held lease. A renewal is also allowed for a fenced lease, which it can resume.
func (c *Core) BeginCall(l *Lease, op lease.Op) error {
	allowed := l.phase.Active() // held, or fenced and able to resume
	if op == lease.OpForget {
		allowed = l.phase == Held
	}
	if !allowed {
		return l.fence
	}
	l.calls++
	return nil
}

// CheckCall returns nil if a queued call may be sent now. Unlike BeginCall, it allows a lease that the user has
// begun to release, because the call was queued before that release.
func (c *Core) CheckCall(l *Lease, op lease.Op) error {
	// A lease that is being released is no longer in the phase Held, so a forget goes by its deadline.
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
		l.floor = max(l.floor, outcome.Result.Record.ForgottenAtEpoch)
		c.publish(l)
		// A forget makes the store detach the lease from its session, so it needs a renewal of its own again.
		// That is due one interval after the last renewal that is known to have extended it.
		lastRenewed := l.end() - c.config.TTL // each renewal sets the end about one TTL ahead
		c.detach(l, lastRenewed+c.config.maxInterval())
	case isLost:
		c.lose(l, lost)
	case errors.Is(outcome.Err, lease.ErrOutcomeUnknown):
		// The forget may have been applied. Renew immediately, because the response has the current floor.
		c.detach(l, c.now)
	}
}

// KeepFor delays any release of l until d has passed, plus 1% for clock drift.
func (c *Core) KeepFor(l *Lease, d time.Duration) { l.keepUntil = c.now + d + d/100 }

// GiveUp ends l locally, which must precede its release (StopBeforeRelease). It returns how long to
// try to release it.
func (c *Core) GiveUp(l *Lease) time.Duration {
	if l.phase.Active() {
		c.carryRelease(l) // the session's renewals repeat the release, in case it fails
		c.deactivate(l, Releasing, lease.CauseReleased)
	}
	return c.config.releaseTimeout(l.ownEnd, c.now)
}

// ReleaseRequest returns the request that releases l, which is not active.
func (c *Core) ReleaseRequest(l *Lease) lease.ReleaseRequest {
	req := lease.ReleaseRequest{Key: l.Key, Owner: c.config.Owner, Epoch: l.Epoch}
	if l.keepUntil != 0 { // KeepFor was called, so the store must keep the key taken for the rest of that time
		req.Keep = min(max(l.keepUntil-c.now, 0), lease.MaxTTL)
	}
	return req
}

// Released handles the outcome of a release. It returns nil if there is nothing left to release.
func (c *Core) Released(l *Lease, err error) error {
	if _, lost := errors.AsType[*lease.LostError](err); err != nil && !lost {
		return err
	}
	c.ended(l)
	return nil
}

// ExpiresWithin returns how long the store may keep l if it is not released.
func (c *Core) ExpiresWithin(l *Lease) time.Duration {
	if l.mayHaveUncountedRenewal() { // the store may have applied it just now
		return c.config.TTL
	}
	end := l.ownEnd
	if s := l.attachment.requested; s != nil {
		end = max(end, s.end)
	}
	return max(0, end-c.now)
}

// mayHaveUncountedRenewal reports whether the store may have extended l or its session beyond the end that the holder
// knows, for example by a renewal without a response.
func (l *Lease) mayHaveUncountedRenewal() bool {
	if l.renewals.unconfirmed() || l.calls > 0 {
		return true
	}
	s := l.attachment.requested
	return s != nil && (s.renewals.unconfirmed() || s.awaitsDetachments())
}
