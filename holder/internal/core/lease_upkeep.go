package core

import (
	"time"
)

// upkeep says what keeps a lease alive. It is separate from the phase, because fenced leases are renewed too.
type upkeep uint8

const (
	unmanaged upkeep = iota // nothing automatic: renewals are manual, or the lease is not active
	scheduled               // its own renewals; the next waits for its time, in schedule.due
	queued                  // its own renewals; the next waits to be sent, in schedule.queue
	attached                // the session
)

// setUpkeep changes what keeps l alive, and cancels its scheduled renewal. If l may be attached, call
// [Lease.freezeEnd] first.
func (c *Core) setUpkeep(l *Lease, u upkeep) {
	l.upkeep = u
	c.schedule.due.Remove(&l.dueTimer)
}

// freezeEnd lets a lease that is about to leave its session keep the time that the session's renewals have given
// it so far (FreezeEnd in docs/spec/session.pml). It has no effect on a lease that is not attached.
func (l *Lease) freezeEnd() {
	l.ownEnd = l.end()
	l.renewals.rejection = l.Rejection()
}

// end returns the earliest time at which the lease can expire. It never decreases.
func (l *Lease) end() time.Duration {
	if l.upkeep == attached {
		return max(l.ownEnd, l.attachment.requested.end)
	}
	return l.ownEnd
}

// progress returns the renewals on which l depends: its session's if it is attached, and otherwise its own.
func (l *Lease) progress() progress {
	if l.upkeep == attached {
		return l.attachment.requested.renewals
	}
	return l.renewals
}

// Rejection returns the error with which the store rejects the renewals that l depends on, or nil.
func (l *Lease) Rejection() error { return l.progress().rejection }

// manage starts to renew l automatically, first at due.
func (c *Core) manage(l *Lease, due time.Duration) {
	c.setUpkeep(l, scheduled)
	c.renewBy(l, due)
}

// renewBy sets the latest time for the next renewal of l, if it needs one of its own.
func (c *Core) renewBy(l *Lease, at time.Duration) {
	if l.upkeep == scheduled {
		c.schedule.due.Set(&l.dueTimer, l, at)
	}
}

// BeginRescue renews l automatically, starting now, even if renewals are manual. The shell uses it for a
// fenced lease whose work has stopped, and so cannot renew it.
func (c *Core) BeginRescue(l *Lease) {
	if c.config.Manual && l.phase.Active() {
		c.manage(l, c.now)
	}
}

// EndRescue undoes [Core.BeginRescue].
func (c *Core) EndRescue(l *Lease) {
	if c.config.Manual {
		c.setUpkeep(l, unmanaged)
	}
}
