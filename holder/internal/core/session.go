package core

import (
	"time"

	"github.com/leasenode/leasenode/lease"
)

// session is the holder's side of a [lease.Session]: one renewal of it extends all attached leases. They
// share its end field, so a renewal normally does not have to update each lease.
//
// The store can detach a lease, for example to evict it, and the session then no longer extends it. The
// responses to renewals list these detachments in order, a page at a time. The holder must process them
// before it counts the new end, or a detached lease would get time that the store has not given it.
//
// For example, with a TTL of 10 s:
//
//	0 s  A renewal is sent, and succeeds. The session, and its leases a and b, end at 10 s.
//	2 s  An operator evicts b. The store detaches it, but the holder does not know that yet.
//	3 s  The next renewal is sent, and its response lists b. The holder first detaches b, which keeps
//	     its end of 10 s. Only then does it move the session's end, and with it that of a, to 13 s.
//
// This file attaches and detaches leases. session_renewal.go renews the session.
//
// Names such as DropOnGap are rules of the model in docs/spec/session.pml.
type session struct {
	id lease.SessionID
	// end is the earliest time at which the session can expire. It never decreases. Invariant: it
	// includes only renewals whose earlier detachments have all been processed.
	end time.Duration
	// lapsed says that the deadline of end has passed, and the attached leases were checked.
	lapsed bool
	// processed counts the detachments that have been applied to the leases.
	processed uint64
	// deferred is a successful renewal that end does not include yet, because the holder has not received all
	// detachments that preceded it. It is nil if there is none; see [session.extend].
	deferred *extension
	renewals progress
	// givenUp is a queue of the leases that were released locally and may still be attached.
	givenUp []*Lease
}

// extension is the new end that one successful renewal gives to the session.
type extension struct {
	end         time.Duration
	detachments uint64 // how many the session had by then; all must be processed before end counts
}

// SessionDeadline returns the deadline of attached leases, or 0 if there is no session.
func (c *Core) SessionDeadline() time.Duration {
	if c.session == nil {
		return 0
	}
	return c.config.deadline(c.session.end)
}

// checkSession fences or resumes the attached leases if the session has crossed its deadline.
func (c *Core) checkSession() {
	if c.session == nil {
		return
	}
	lapsed := c.now >= c.SessionDeadline()
	if lapsed == c.session.lapsed {
		return
	}

	c.session.lapsed = lapsed
	c.eachAttached(c.check)
	if c.active == 0 { // without leases, nothing renews the session
		c.dropSession()
	}
}

func (c *Core) eachAttached(f func(*Lease)) {
	for _, l := range c.Leases() {
		if l.upkeep == attached {
			f(l)
		}
	}
}

// Opening is a request in flight to open a session.
type Opening struct {
	Request lease.OpenSessionRequest
	began   time.Duration
}

// Opened handles the outcome of o. After an error, leases are renewed standalone.
func (c *Core) Opened(o *Opening, result lease.SessionResult, err error) {
	c.schedule.opening = false
	if err == nil {
		end := c.config.end(c.sentAt(o.began, result.SentAt), result.Remaining)
		c.session = &session{id: result.Session.ID, end: end}
		c.checkSession()
	}
}

// nameSession chooses the session to which a renewal asks to attach l, and records it in l. It returns 0 if
// there is none, if it has probably expired, or if l is not renewed automatically.
func (c *Core) nameSession(l *Lease) lease.SessionID {
	if c.session == nil || c.now >= c.session.end || l.upkeep == unmanaged {
		return 0
	}
	l.session = c.session
	return l.session.id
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
	if inNamedSession && r.number > l.detachedAt && l.upkeep != unmanaged {
		l.freezeEnd() // setUpkeep requires this if an overlapping renewal has already attached l
		c.setUpkeep(l, attached)
	}
}

// detach stops extending l with the session, and schedules a renewal of its own by the time due. That renewal
// attaches it again, or reveals why it is lost.
func (c *Core) detach(l *Lease, due time.Duration) {
	// The store may have applied a renewal that is still in flight before it detached the lease. Its response
	// would wrongly say "attached". Renewals are numbered, so note the latest number, for attach to ignore
	// them.
	l.detachedAt = l.renewals.started
	if l.upkeep == attached {
		// Keep the end that the session has reached so far. Then watch and publish the lease's own deadline.
		l.freezeEnd()
		c.setUpkeep(l, scheduled)
		c.check(l)
		c.touch(l)
	}
	c.renewBy(l, due)
}

// dropSession detaches all leases (DropDetachesAll), and leaves the session to expire.
func (c *Core) dropSession() {
	for _, l := range c.Leases() {
		c.detach(l, c.now)
	}
	c.session.givenUp = nil // frees the queue, since former leases still point to the session
	c.session = nil
	c.schedule.sessionDue = Never
}

// carryRelease makes the session's renewals "carry" the release of l: each includes it, until one succeeds.
// Otherwise, if the lease's own release failed, the session would keep it alive (CarryReleases).
//
// It does so even if l is not known to be attached. Any renewal that named the session may have attached it,
// although no response has said so (PendingOnceSent).
func (c *Core) carryRelease(l *Lease) {
	if s := c.session; s != nil && l.session == s {
		s.givenUp = append(s.givenUp, l)
	}
}

// awaitsRelease reports whether l, which was given up, may still be attached to s at the store.
func (l *Lease) awaitsRelease(s *session) bool { return !l.phase.Ended() && l.session == s }

// confirmRelease records that a renewal of s has released l, so that s no longer extends it.
func (l *Lease) confirmRelease(s *session) {
	l.ownEnd = max(l.ownEnd, s.end)
	l.session = nil
}
