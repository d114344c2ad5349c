package core

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file moves a lease into and out of the holder's session:
//
//  1. A renewal of the lease asks the cluster to "attach" it to the session: see requestAttachment.
//  2. The response confirms that, and the session's renewals extend the lease from then on: see attach.
//  3. The cluster can "detach" the lease again, for example to evict it. It then needs its own renewals: see detach.
//
// The holder must never count on the session for a lease that is not attached, or it would keep working after the lease
// has expired. Names in parentheses are rules of the model in docs/spec/session.pml.

// attachment is what a lease remembers about its requests to join a session.
type attachment struct {
	// requested is the session that the latest request has named. The cluster may have attached the lease even if no
	// response has arrived. It is nil before the first request, and once the lease's release is confirmed.
	requested *session
	// lastStaleRenewal is the number of the latest renewal that had started when the lease was last detached.
	lastStaleRenewal uint64
}

// predatesDetachment reports whether r started before its lease was last detached. Its response may be out of date:
//
//  1. The cluster applies renewal 4, and attaches the lease. The response is delayed.
//  2. The cluster detaches the lease. The holder learns of that, and sets lastStaleRenewal to 4.
//  3. The response to renewal 4 arrives, and still says "attached".
func (r Renewal) predatesDetachment() bool { return r.number <= r.lease.attachment.lastStaleRenewal }

// requestAttachment returns the ID of the session that the next renewal of l asks to join, and records the request. It
// returns 0 if there is no session, if the session has probably expired, or if l is not renewed automatically.
func (c *Core) requestAttachment(l *Lease) lease.SessionID {
	if c.session == nil || c.now >= c.session.end || l.upkeep == unmanaged {
		return 0
	}
	l.attachment.requested = c.session
	return c.session.id
}

// attach handles the response to the renewal r, which says that the lease is in session id. It marks the lease as
// attached if all of these are true:
//
//   - id is the session that r asked for (CheckRecordSession).
//   - r started after the lease was last detached (InvalidateAttach). The holder detaches all leases when it gives up a
//     session, so this also proves that id is still the current session.
//   - The holder still renews the lease automatically.
func (c *Core) attach(r Renewal, id lease.SessionID) {
	l := r.lease
	inNamedSession := r.session != 0 && id == r.session
	if inNamedSession && !r.predatesDetachment() && l.upkeep != unmanaged {
		l.freezeEnd() // has an effect only if an overlapping renewal has already attached l
		c.setUpkeep(l, attached)
	}
}

// detach stops counting on the session for l, and schedules a renewal of l by the time due. That renewal attaches l
// again, or reveals why it is lost.
func (c *Core) detach(l *Lease, due time.Duration) {
	l.attachment.lastStaleRenewal = l.renewals.started
	if l.upkeep == attached {
		l.freezeEnd() // l keeps the time that the session has given it so far
		c.setUpkeep(l, scheduled)
		c.fenceOrResume(l)
		c.publish(l)
	}
	c.scheduleRenewalBy(l, due)
}
