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
// Names in parentheses, such as (AwaitAllPages), refer to the rules of the model in docs/spec/session.pml.
type session struct {
	id lease.SessionID
	// end is the earliest time at which the session can expire. It never decreases. Only extend moves it.
	end time.Duration
	// lapsed says that the session's deadline, a margin before end, had passed when checkSession last ran.
	lapsed bool
	// processed counts the detachments that have been applied to the leases.
	processed uint64
	// deferred is a new end that has to wait for further pages of detachments, or nil.
	deferred *extension
	// renewals tracks the session's own renewal requests.
	renewals progress
	// givenUp has the leases that the holder has released locally, but that may still be attached at the store.
	givenUp releaseQueue
}

// extension is the new end that one successful renewal gives to the session.
type extension struct {
	end         time.Duration
	detachments uint64 // the session's total at that renewal; all must be processed before end counts
}

// extend moves the session's end to e.end, once all detachments up to that renewal are processed. Until then, e waits
// in s.deferred (AwaitAllPages, AwaitDeferredPages). For example:
//
//	renewal  detachments  processed  effect
//	1        300          200        Its end is deferred.
//	2        450          400        The end of renewal 1 takes effect, and that of renewal 2 is deferred.
//
// Only the oldest waiting extension is kept. If each replaced the previous one, a steady stream of detachments would
// keep all of them from taking effect.
func (s *session) extend(e extension) {
	if s.deferred != nil && s.deferred.detachments <= s.processed {
		s.end = max(s.end, s.deferred.end)
		s.deferred = nil
	}
	if e.detachments <= s.processed {
		s.end = max(s.end, e.end)
	} else if s.deferred == nil {
		s.deferred = &e
	}
}

// SessionDeadline returns the deadline of attached leases, or 0 if there is no session.
func (c *Core) SessionDeadline() time.Duration {
	if c.session == nil {
		return 0
	}
	return c.config.deadline(c.session.end)
}

// checkSession fences the attached leases when the session's deadline passes. If a late renewal then moves the deadline
// into the future again, it resumes them.
func (c *Core) checkSession() {
	if c.session == nil {
		return
	}
	lapsed := c.now >= c.SessionDeadline()
	if lapsed == c.session.lapsed {
		return
	}

	c.session.lapsed = lapsed
	c.eachAttached(c.fenceOrResume)
	if c.active == 0 { // without leases, nothing renews the session
		c.dropSession()
	}
}

func (c *Core) eachAttached(f func(*Lease)) {
	for _, l := range c.Leases() {
		if l.upkeep == attached { // upkeep says how a lease is kept alive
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

// dropSession detaches all leases (DropDetachesAll), and leaves the session to expire.
func (c *Core) dropSession() {
	for _, l := range c.Leases() {
		c.detach(l, c.now)
	}
	c.session.givenUp = nil // frees the queue, since former leases still point to the session
	c.session = nil
	c.schedule.sessionDue = Never
}
