package core

import (
	"errors"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file handles the user's calls on a lease. The shell uses its methods in these orders:
//
//	renew    BeginCall, CheckCall, Renew, Renewed, EndCall
//	forget   BeginCall, CheckCall, Forgotten, EndCall
//	release  GiveUp, and then Release and Released for each attempt
//
// A forget declares the key's state erased, by raising the key's forgotten floor to the lease's epoch.

// BeginCall registers a renewal or forget that the user queues, or returns the fence that forbids it.
func (c *Core) BeginCall(l *Lease, op lease.Op) error {
	if !l.phase.Active() || (op == lease.OpForget && l.phase != Held) {
		return l.fence
	}
	l.calls++
	return nil
}

// CheckCall returns the fence that forbids sending a queued call, or nil. A call that was queued before the
// user released the lease may still be sent.
func (c *Core) CheckCall(l *Lease, op lease.Op) error {
	if l.phase.Ended() || (op == lease.OpForget && c.pastDeadline(l)) {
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
		c.touch(l)
		// The store detaches a lease at a forget, so the lease may have missed the latest round. Its next
		// renewal counts from the last one that extended it.
		lastRenewed := l.end() - c.config.TTL
		c.detach(l, lastRenewed+c.config.maxInterval())
	case isLost:
		c.lose(l, lost)
	case errors.Is(outcome.Err, lease.ErrOutcomeUnknown):
		c.detach(l, c.now) // the renewal's result reveals the floor
	}
}

// KeepFor delays any release of l until d has passed, plus 1% for clock drift.
func (c *Core) KeepFor(l *Lease, d time.Duration) { l.keepUntil = c.now + d + d/100 }

// GiveUp ends l locally, which must precede its release (StopBeforeRelease). It returns how long to
// try to release it.
func (c *Core) GiveUp(l *Lease) time.Duration {
	if l.phase.Active() {
		c.carryRelease(l)
		c.finish(l, Releasing, lease.CauseReleased)
	}
	return c.config.release(l.ownEnd, c.now)
}

// Release returns the request that releases l, which is not active.
func (c *Core) Release(l *Lease) lease.ReleaseRequest {
	req := lease.ReleaseRequest{Key: l.Key, Owner: c.config.Owner, Epoch: l.Epoch}
	if l.keepUntil != 0 {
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

// ExpiresWithin returns how long the store may keep l if it is not released. An unconfirmed renewal
// may have extended it by a full TTL.
func (c *Core) ExpiresWithin(l *Lease) time.Duration {
	end := l.ownEnd
	unconfirmed := l.renewals.unconfirmed() || l.calls > 0
	if s := l.session; s != nil {
		end = max(end, s.end)
		if s.renewals.unconfirmed() || s.deferred != nil {
			unconfirmed = true
		}
	}
	if unconfirmed {
		return c.config.TTL
	}
	return max(0, end-c.now)
}
