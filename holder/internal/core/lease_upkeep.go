package core

import (
	"time"
)

// A lease is kept alive either by renewals of its own, or by the holder's session, whose renewals extend all attached
// leases at once. This file tracks which of the two applies, and computes the lease's "end": the earliest time at which
// the cluster can let it expire.

// upkeep says what keeps a lease alive. It is separate from the lease's phase (held, fenced, and so on), because a
// fenced lease is still renewed, and can resume.
type upkeep uint8

const (
	unmanaged upkeep = iota // the holder does not renew it: the user does (Config.Manual), or the lease is over
	scheduled               // it has its own renewals, and the next one waits for its time in Core.schedule.due
	queued                  // it has its own renewals, and the next one waits to be sent in Core.schedule.queue
	attached                // the session's renewals extend it
)

// setUpkeep changes what keeps l alive, and cancels its scheduled renewal. If l may be attached, call
// [Lease.freezeEnd] first.
func (c *Core) setUpkeep(l *Lease, u upkeep) {
	l.upkeep = u
	c.schedule.due.Remove(&l.dueTimer)
}

// freezeEnd copies the session's end and renewal error to a lease that is about to leave the session. It has no effect
// on a lease that is not attached. docs/spec/session.pml calls this rule FreezeEnd.
//
// For example, a lease was last renewed by itself until 10 s, and its session has since been renewed until 60 s.
// Without the copy, leaving the session would move the lease's end back to 10 s.
func (l *Lease) freezeEnd() {
	l.ownEnd = l.end()
	l.renewals.rejection = l.Rejection()
}

// attachedSession returns the session of a lease whose upkeep is "attached".
func (l *Lease) attachedSession() *session { return l.attachment.requested }

// end returns the earliest time at which the lease can expire. It never decreases.
func (l *Lease) end() time.Duration {
	if l.upkeep == attached {
		return max(l.ownEnd, l.attachedSession().end)
	}
	return l.ownEnd
}

// renewalProgress returns the status of the session's renewals if l is attached, and otherwise that of its own.
func (l *Lease) renewalProgress() progress {
	if l.upkeep == attached {
		return l.attachedSession().renewals
	}
	return l.renewals
}

// Rejection returns the error with which the cluster rejects the renewals that l depends on, or nil.
func (l *Lease) Rejection() error { return l.renewalProgress().rejection }

// renewAutomatically starts to renew l automatically, first at due.
func (c *Core) renewAutomatically(l *Lease, due time.Duration) {
	c.setUpkeep(l, scheduled)
	c.scheduleRenewalBy(l, due)
}

// scheduleRenewalBy sets the latest time for the next renewal of l, if its upkeep is "scheduled".
func (c *Core) scheduleRenewalBy(l *Lease, at time.Duration) {
	if l.upkeep == scheduled {
		c.schedule.due.Set(&l.dueTimer, l, at)
	}
}

// BeginRescue turns on automatic renewals for l, starting now, if renewals are otherwise manual.
//
// With manual renewals, the user's work renews its own lease. When the lease is fenced, that work stops, so no renewal
// would ever resume the lease. Package holder therefore calls BeginRescue while it waits to restart the work.
func (c *Core) BeginRescue(l *Lease) {
	if c.config.Manual && l.phase.Active() {
		c.renewAutomatically(l, c.now)
	}
}

// EndRescue undoes [Core.BeginRescue].
func (c *Core) EndRescue(l *Lease) {
	if c.config.Manual {
		c.setUpkeep(l, unmanaged)
	}
}
