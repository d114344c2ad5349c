package core

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// session is the holder's side of a [lease.Session]: one renewal of it extends all attached leases. They
// read its end, so a renewal visits them only after a missed deadline.
//
// The store can detach a lease, for example to evict it, and the session then no longer extends it. The
// responses to renewals list these detachments in order, a page at a time. The holder must process them
// before it counts the new end, or a detached lease would get time that the store has not given it.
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
	// deferred is the oldest renewal that waits for further pages of detachments, or nil. Without it,
	// a steady stream of detachments could keep every renewal from counting.
	deferred *extension
	renewals progress
	// givenUp is a queue of the leases that were released locally and may still be attached.
	givenUp []*Lease
}

// extension is what a renewal of the session proves for the leases that it had not detached.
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
	if c.active == 0 {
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

// attach handles the success of r, after which the store had the lease in session id. That must be the
// session that r named (CheckRecordSession), and no detachment may have overtaken the response
// (InvalidateAttach). Dropping a session counts as one, so it is also the current session.
func (c *Core) attach(r Renewal, id lease.SessionID) {
	l := r.lease
	inNamedSession := r.session != 0 && id == r.session
	if inNamedSession && r.number > l.detachedAt && l.upkeep != unmanaged {
		l.freezeEnd() // an overlapping renewal may have attached it already
		c.setUpkeep(l, attached)
	}
}

// detach takes no more time from the session for l, and renews it at due. That attaches it again or
// reveals why it is lost. A renewal in flight may have been applied before the detachment.
func (c *Core) detach(l *Lease, due time.Duration) {
	l.detachedAt = l.renewals.started
	if l.upkeep == attached {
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
	c.session.givenUp = nil // its former leases still refer to it
	c.session = nil
	c.schedule.sessionDue = Never
}

// carryRelease adds the release of l to the session's renewals until one succeeds. Otherwise, they would
// keep a lease alive whose own release has failed (CarryReleases). It does so even if l is not known to be
// attached, because any renewal that named the session may have attached it (PendingOnceSent).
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

// SessionRenewal is a renewal of the session that is in flight.
type SessionRenewal struct {
	Request lease.RenewSessionRequest
	session *session
	carried []*Lease // those of Request.Releases
	number  uint64
	began   time.Duration
}

// startSessionRenewal numbers a renewal, and schedules the next in case this one is slow.
func (c *Core) startSessionRenewal() *SessionRenewal {
	s := c.session
	number := s.renewals.start()
	r := &SessionRenewal{session: s, number: number, began: c.now}
	r.Request = lease.RenewSessionRequest{Session: s.id, Owner: c.config.Owner, Acknowledged: s.processed}
	r.carried = c.nextReleases(s)
	for _, l := range r.carried {
		r.Request.Releases = append(r.Request.Releases, c.Release(l))
	}
	c.schedule.sessionDue = c.now + c.config.overlap(1)
	return r
}

// nextReleases returns the leases that a renewal of s releases, and moves them to the back of givenUp.
// It stops at a full batch, or releasing many leases would take quadratic time.
func (c *Core) nextReleases(s *session) (batch []*Lease) {
	for n := len(s.givenUp); n > 0 && len(batch) < lease.MaxBatchRelease; n-- {
		l := s.givenUp[0]
		s.givenUp[0] = nil // for the garbage collector
		s.givenUp = s.givenUp[1:]

		unconfirmed := l.awaitsRelease(s)
		if unconfirmed {
			s.givenUp = append(s.givenUp, l)
		}
		// Until the deadline, a release must not overtake the calls that were queued before it.
		if unconfirmed && (l.calls == 0 || c.pastDeadline(l)) {
			batch = append(batch, l)
		}
	}
	return batch
}

// SessionRenewed handles the outcome of r, and returns its error. After a [*lease.SessionLostError],
// the session is replaced.
func (c *Core) SessionRenewed(r *SessionRenewal, result lease.SessionResult, err error) error {
	s := c.session
	if s != r.session { // the session has been dropped since (IgnoreOldSession)
		return err
	}
	keys, contiguous := result.DetachedSince(s.processed)
	switch {
	case err != nil:
	case result.Session.ID != s.id:
		err = fmt.Errorf("response is for another session: %w", lease.ErrOutcomeUnknown)
	case !contiguous: // DropOnGap
		err = fmt.Errorf("another client has acknowledged its detachments: %w", &lease.SessionLostError{Session: s.id})
	}
	if err != nil {
		c.sessionFailed(r, err)
		return err
	}

	for _, l := range r.carried { // ConfirmOnlyCarried
		l.confirmRelease(s)
	}
	sent := c.sentAt(r.began, result.SentAt)
	c.process(keys) // before the extension, which the detached leases must not get (DetachBeforeTime)
	s.extend(extension{end: c.config.end(sent, result.Remaining), detachments: result.Detachments})
	c.checkSession()

	latest := s.renewals.finish(r.number, nil)
	morePages := s.deferred != nil && len(keys) > 0
	moreReleases := len(r.carried) == lease.MaxBatchRelease && latest
	switch {
	case morePages || moreReleases:
		c.schedule.sessionDue = c.now
	case s.deferred != nil:
		c.schedule.sessionDue = min(c.schedule.sessionDue, c.config.retryAt(s.end, c.now, 1))
	case latest:
		c.schedule.sessionDue = sent + c.config.maxInterval()
	}
	return nil
}

// process applies the next detachments. They name no epoch, so they apply to every lease of a key.
func (c *Core) process(keys []string) {
	for _, key := range keys {
		for _, l := range c.leases.of(key) {
			if l.session == c.session {
				c.detach(l, c.now)
			}
		}
	}
	c.session.processed += uint64(len(keys))
}

// extend counts a renewal once every earlier detachment is processed (AwaitAllPages, AwaitDeferredPages).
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

// sessionFailed replaces a session that is lost, and otherwise schedules a retry.
func (c *Core) sessionFailed(r *SessionRenewal, err error) {
	if lease.CodeOf(err) == lease.CodeSessionLost {
		c.dropSession()
		c.schedule.open = c.now // the new session is first renewed in the next round, which paces repeated losses
		return
	}

	s := c.session
	wasRejected := s.renewals.rejection != nil
	latest := s.renewals.finish(r.number, err)
	if latest {
		c.schedule.sessionDue = c.config.retryAt(s.end, c.now, 1)
	}
	if s.lapsed && !wasRejected && s.renewals.rejection != nil {
		c.eachAttached(c.touch) // the user may be waiting for them to resume
	}
}
