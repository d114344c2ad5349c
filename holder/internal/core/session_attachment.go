package core

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// attachment tracks the requests to attach a lease to a session. The lease counts as attached only once a response
// has confirmed one of them.
type attachment struct {
	// requested is the session that a renewal has most recently asked for. The store may have attached the lease even
	// if no response has arrived. It is nil before such a renewal, and after [Lease.confirmRelease].
	requested *session
	// lastStaleRenewal is the number of the latest renewal that had started when the lease was last detached.
	lastStaleRenewal uint64
}

// predatesDetachment reports whether the store may have applied r before it detached the lease. The response would
// then wrongly say "attached".
func (r Renewal) predatesDetachment() bool { return r.number <= r.lease.attachment.lastStaleRenewal }

// requestAttachment records that a renewal asks to attach l to the session, and returns its ID. It returns 0 if
// there is none, if it has probably expired, or if l is not renewed automatically.
func (c *Core) requestAttachment(l *Lease) lease.SessionID {
	if c.session == nil || c.now >= c.session.end || l.upkeep == unmanaged {
		return 0
	}
	l.attachment.requested = c.session
	return c.session.id
}

// attach handles the success of r, a lease's own renewal, whose response says that the lease is in session id.
// It marks the lease as attached if all of these are true:
//
//   - id is the session that r asked for (CheckRecordSession).
//   - r started after the latest detachment (InvalidateAttach). Otherwise the response may be out of date.
//     Dropping a session detaches all leases, so this also proves that the session is the current one.
//   - The lease is still renewed automatically: its upkeep is not "unmanaged".
func (c *Core) attach(r Renewal, id lease.SessionID) {
	l := r.lease
	inNamedSession := r.session != 0 && id == r.session
	if inNamedSession && !r.predatesDetachment() && l.upkeep != unmanaged {
		l.freezeEnd() // in case an overlapping renewal has already attached l
		c.setUpkeep(l, attached)
	}
}

// detach stops extending l with the session, and schedules a renewal of its own by the time due. That renewal
// attaches it again, or reveals why it is lost.
func (c *Core) detach(l *Lease, due time.Duration) {
	l.attachment.lastStaleRenewal = l.renewals.started
	if l.upkeep == attached {
		l.freezeEnd()
		c.setUpkeep(l, scheduled)
		c.fenceOrResume(l)
		c.publish(l)
	}
	c.renewBy(l, due)
}
