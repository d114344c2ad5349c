package core

import (
	"fmt"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// A renewal of the [session] extends all leases that are attached to it. It has two more jobs:
//
//   - Its request "carries" the releases that the store has not confirmed yet.
//   - Its response lists "detachments", a page at a time: the keys that the store has removed from the session.
//
// The store has not extended a detached lease, so the holder must know all earlier detachments before it extends any.
// If a response says that there are 1,500 but lists 1,000, [session.extend] defers the extension, and the holder
// renews again immediately to get the rest.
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
		r.Request.Releases = append(r.Request.Releases, c.ReleaseRequest(l))
	}
	c.schedule.sessionDue = c.now + c.config.overlap(sessionBatchSize)
	return r
}

// SessionRenewed handles the outcome of r, and returns its error. After a [*lease.SessionLostError],
// the session is replaced.
func (c *Core) SessionRenewed(r *SessionRenewal, result lease.SessionResult, err error) error {
	s := c.session
	if s != r.session { // the session has been dropped since (IgnoreOldSession)
		return err
	}

	var keys []string
	if err == nil {
		keys, err = s.newDetachments(result)
	}
	if err != nil {
		c.sessionFailed(r, err)
		return err
	}

	for _, l := range r.carried { // releases that were queued since are still open (ConfirmOnlyCarried)
		l.confirmRelease(s)
	}
	sent := c.sentAt(r.began, result.SentAt)
	c.applyDetachments(keys) // before the extension, which the detached leases must not get (DetachBeforeTime)
	s.extend(extension{end: c.config.end(sent, result.Remaining), detachments: result.Detachments})
	c.checkSession() // resumes the attached leases if they were fenced, and now have time again

	s.renewals.record(r.number, nil)
	c.schedule.sessionDue = c.sessionDueAfter(r, sent, keys)
	return nil
}

// newDetachments validates a response, and returns the detached keys that are not processed yet.
func (s *session) newDetachments(result lease.SessionResult) ([]string, error) {
	keys, contiguous := result.DetachedSince(s.processed)
	switch {
	case result.Session.ID != s.id:
		return nil, fmt.Errorf("response is for another session: %w", lease.ErrOutcomeUnknown)
	case !contiguous: // some detachments were skipped, so any lease might be detached (DropOnGap)
		lost := &lease.SessionLostError{Session: s.id}
		return nil, fmt.Errorf("another client has acknowledged its detachments: %w", lost)
	}
	return keys, nil
}

// awaitsDetachments reports whether an extension is deferred until more detachments have arrived.
func (s *session) awaitsDetachments() bool { return s.deferred != nil }

// sessionDueAfter returns when to renew the session again after r has succeeded. keys are the new detachments in the
// response.
func (c *Core) sessionDueAfter(r *SessionRenewal, sent time.Duration, keys []string) time.Duration {
	s := r.session
	isLatest := s.renewals.isLatest(r.number)
	morePages := s.awaitsDetachments() && len(keys) > 0
	moreReleases := len(r.carried) == lease.MaxBatchRelease && isLatest // r was full, so others may be waiting
	switch {
	case morePages || moreReleases:
		return c.now
	case s.awaitsDetachments(): // some are missing, yet r has brought none: retry as after a failure
		return min(c.schedule.sessionDue, c.config.retryAt(s.end, c.now, sessionBatchSize))
	case isLatest:
		return sent + c.config.maxInterval()
	default: // a later renewal has set the time
		return c.schedule.sessionDue
	}
}

// applyDetachments applies the next detachments. They name no epoch, so they apply to every lease of a key.
func (c *Core) applyDetachments(keys []string) {
	for _, key := range keys {
		for _, l := range c.leases.of(key) {
			if l.attachment.requested == c.session {
				c.detach(l, c.now)
			}
		}
	}
	c.session.processed += uint64(len(keys))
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
	s.renewals.record(r.number, err)
	if s.renewals.isLatest(r.number) {
		c.schedule.sessionDue = c.config.retryAt(s.end, c.now, sessionBatchSize)
	}

	// If the session is past its deadline (lapsed), the user may be waiting for its fenced leases to resume. A
	// rejection, such as a missing permission, makes that wait pointless, so report it for each lease.
	newlyRejected := !wasRejected && s.renewals.rejection != nil
	if s.lapsed && newlyRejected {
		c.eachAttached(c.publish)
	}
}
