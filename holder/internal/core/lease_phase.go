package core

import (
	"github.com/leasenode/leasenode/lease"
)

// Phase is a stage in the life of a lease:
//
//	Unacquired → Held ⇄ Fenced
//	Held or Fenced → Lost
//	Held or Fenced → Evicted → Lost
//	Held or Fenced → Releasing → Released
//	Held or Fenced → Closed → Released
//
// The holder stops using a lease at its deadline, which is a margin before the store (the cluster) can let it expire.
type Phase uint8

// The phases.
const (
	Unacquired Phase = iota
	Held
	Fenced    // past its deadline; a renewal can resume it
	Evicted   // revoked by an operator, but it remains at the store until it expires or is released
	Releasing // given up; the store has not confirmed that
	Closed    // left to expire, because the holder was closed
	Lost      // ended by the store
	Released  // given up, and the store has confirmed that
)

// Active reports whether a lease is held or can resume.
func (p Phase) Active() bool { return p == Held || p == Fenced }

// Ended reports whether p is a final phase, in which there is nothing left to release.
func (p Phase) Ended() bool { return p == Lost || p == Released }

// enter moves l to phase, and reports that to [Config.Emit]. No other function changes a phase.
func (c *Core) enter(l *Lease, phase Phase) {
	from := l.phase
	l.phase = phase
	c.config.Emit(Update{Lease: l, From: from, View: c.View(l)})
	if phase.Ended() {
		c.remove(l)
	}
}

// fenceOrResume makes l held or fenced, as its deadline requires, and schedules the next check. l is active.
func (c *Core) fenceOrResume(l *Lease) {
	past := c.pastDeadline(l)
	switch {
	case past && l.phase == Held:
		l.fence = &lease.FencedError{
			Reason:    lease.ReasonExpiredLocally,
			Cause:     l.fenceCause(),
			Key:       l.Key,
			Epoch:     l.Epoch,
			Rejection: l.Rejection(),
		}
		c.enter(l, Fenced)
	case !past && l.phase != Held:
		l.fence = nil
		c.enter(l, Held)
	}

	c.watchDeadline(l)
}

// watchDeadline sets the timer that fences l at its deadline, or removes the timer if l needs none.
func (c *Core) watchDeadline(l *Lease) {
	if l.phase == Held && !l.endsWithSession() {
		c.checks.Set(&l.checkTimer, l, c.config.deadline(l.ownEnd))
	} else {
		c.checks.Remove(&l.checkTimer)
	}
}

// endsWithSession reports whether l is attached to a session that lasts at least as long as l would by itself. That is
// the usual case. [Core.checkSession] fences all such leases together, at the session's deadline.
func (l *Lease) endsWithSession() bool {
	if l.upkeep != attached {
		return false
	}
	session := l.attachment.requested
	return l.ownEnd <= session.end
}

// fenceCause says why l has reached its deadline.
func (l *Lease) fenceCause() lease.FenceCause {
	unconfirmed := l.renewalProgress().unconfirmed() // a renewal of l, or of its session, has failed or is in flight
	waitsToBeSent := l.upkeep == queued
	userCallPending := l.calls > 0
	switch {
	case l.Rejection() != nil:
		return lease.CauseRejected
	case unconfirmed || waitsToBeSent || userCallPending:
		return lease.CauseUnreachable
	default:
		return lease.CauseExpired // nobody has tried to renew it
	}
}

// deactivate fences l permanently, stops its renewals, and moves it to phase. It does nothing unless l is active.
func (c *Core) deactivate(l *Lease, phase Phase, cause lease.FenceCause) {
	if !l.phase.Active() {
		return
	}
	l.fence = &lease.FencedError{Reason: phase.fenceReason(), Cause: cause, Key: l.Key, Epoch: l.Epoch}
	c.active--
	l.freezeEnd()             // keeps the time that its session has given it so far
	c.setUpkeep(l, unmanaged) // stops its renewals
	c.retainForRelease(l)     // keeps it in [Core.Leases] for one more TTL
	c.enter(l, phase)
}

// fenceReason returns why a lease is fenced that is deactivated into p.
func (p Phase) fenceReason() lease.FenceReason {
	switch p {
	case Releasing:
		return lease.ReasonReleased
	case Closed:
		return lease.ReasonClosed
	default:
		return lease.ReasonLost
	}
}
