package core

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file renews the [session]. Besides extending it, a renewal has two jobs.
//
// Its request "carries" releases. If the user gives up a lease and its release fails, the session would keep
// the lease alive. So such leases wait in the queue session.givenUp, and renewals repeat their releases until
// one succeeds.
//
// Its response lists "detachments": the keys that the store has removed from the session, for example to evict
// them. The store numbers them, and sends one page per response. session.processed counts those that the holder
// has applied, and each request acknowledges that count. A renewal extends the session only once all earlier
// detachments are applied, or a detached lease would get time that the store has not given it.
//
// Names such as DropOnGap are rules of the model in docs/spec/session.pml.

// sessionBatchSize is the batch size with which [Timing] computes the delays of a session's renewal. It is as
// cheap as the renewal of one lease.
const sessionBatchSize = 1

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
	c.schedule.sessionDue = c.now + c.config.overlap(sessionBatchSize)
	return r
}

// nextReleases returns the leases whose releases the next renewal of s carries.
//
// It takes leases from the front of givenUp, and puts back at the end those whose release is unconfirmed, so
// that each gets its turn. It stops at a full batch, or releasing many leases would take quadratic time.
func (c *Core) nextReleases(s *session) (batch []*Lease) {
	for n := len(s.givenUp); n > 0 && len(batch) < lease.MaxBatchRelease; n-- {
		l := s.givenUp[0]
		s.givenUp[0] = nil // for the garbage collector
		s.givenUp = s.givenUp[1:]

		unconfirmed := l.awaitsRelease(s)
		if unconfirmed {
			s.givenUp = append(s.givenUp, l)
		}
		// l.calls counts the calls that the user made on l before releasing it, and that have not finished. The
		// release would make them fail, so it waits for them, but only until the lease's deadline.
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

	// Check the response. Its page of detachments must continue from those already processed. After a gap, any
	// lease might be detached.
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
	c.checkSession() // resumes the attached leases if they were fenced, and now have time again

	// Schedule the next renewal: immediately if there is more to fetch or to release, soon if detachments are
	// missing but this response had no new ones, and otherwise after the usual interval.
	isLatest := s.renewals.finish(r.number, nil)
	morePages := s.deferred != nil && len(keys) > 0
	moreReleases := len(r.carried) == lease.MaxBatchRelease && isLatest
	switch {
	case morePages || moreReleases:
		c.schedule.sessionDue = c.now
	case s.deferred != nil:
		c.schedule.sessionDue = min(c.schedule.sessionDue, c.config.retryAt(s.end, c.now, sessionBatchSize))
	case isLatest:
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

// extend moves the session's end to e.end, once all detachments up to that renewal are processed. Until then, e waits
// in s.deferred (AwaitAllPages, AwaitDeferredPages).
//
// For example, a response says that there have been 300 detachments, but its page ends with number 200. Its extension
// is deferred until a later response has brought the other 100. It then takes effect, even if that response announces
// further detachments, and so has to be deferred itself.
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

// sessionFailed replaces a session that is lost, and otherwise schedules a retry.
func (c *Core) sessionFailed(r *SessionRenewal, err error) {
	if lease.CodeOf(err) == lease.CodeSessionLost {
		c.dropSession()
		// Open a new session immediately. This cannot become a busy loop if that one is lost too, because its
		// first renewal waits for the usual interval.
		c.schedule.openDue = c.now
		return
	}

	s := c.session
	wasRejected := s.renewals.rejection != nil
	isLatest := s.renewals.finish(r.number, err)
	if isLatest {
		c.schedule.sessionDue = c.config.retryAt(s.end, c.now, sessionBatchSize)
	}

	// If the session is past its deadline (lapsed), the user may be waiting for its fenced leases to resume. A
	// rejection, such as a missing permission, makes that wait pointless, so touch() emits an [Update] for each lease.
	newlyRejected := !wasRejected && s.renewals.rejection != nil
	if s.lapsed && newlyRejected {
		c.eachAttached(c.touch)
	}
}
