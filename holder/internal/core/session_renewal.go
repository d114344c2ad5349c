package core

import (
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/lease"
)

// This file sends the renewals of the [session], and handles their responses. One renewal extends all attached leases.
// It also keeps the holder and the store (the cluster) in agreement about which leases those are:
//
//	request   repeats ("carries") the releases that the store has not confirmed yet; see session_releases.go
//	response  lists the "detachments": the keys that the store has taken out of the session, as in an eviction
//
// A detached lease was not extended. So the holder must learn of every detachment before it counts the extension, or it
// would use that lease for too long. The list comes in pages:
//
//	response 1  reports 1,500 detachments, and lists 1,000. The holder defers the extension, and renews again at once.
//	response 2  lists the other 500. The extension now takes effect for the leases that are still attached.
//
// Names in parentheses, such as (DropOnGap), are rules of the model in docs/spec/session.pml.

// sessionBatchSize is the argument for the delays of [Timing], which depend on how many leases a request renews. A
// session's renewal is as cheap as the renewal of one lease.
const sessionBatchSize = 1

// SessionRenewal is a renewal of the session that is in flight.
type SessionRenewal struct {
	Request lease.RenewSessionRequest
	Purpose retry.Purpose
	session *session
	carried []*Lease // the leases in Request.Releases
	number  uint64   // orders the renewals, which can overlap
	began   time.Duration
}

// startSessionRenewal returns a new renewal to send. It also schedules another renewal, in case this one is slow.
func (c *Core) startSessionRenewal() *SessionRenewal {
	s := c.session
	purpose := retry.First
	if c.now < c.schedule.nextRound {
		purpose = s.renewals.purposeBetweenRounds()
	}
	number := s.renewals.start()
	r := &SessionRenewal{Purpose: purpose, session: s, number: number, began: c.now}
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
	if errors.Is(err, retry.ErrSkipped) { // startSessionRenewal has scheduled the next one
		return err
	}

	var detached []string
	if err == nil {
		detached, err = s.newDetachments(result)
	}
	if err != nil {
		c.sessionFailed(r, err)
		return err
	}

	for _, l := range r.carried { // a release that was queued after r stays unconfirmed (ConfirmOnlyCarried)
		l.confirmRelease(s)
	}

	// Detach first, so that the detached leases do not get the extension (DetachBeforeTime).
	sent := c.sentAt(r.began, result.SentAt)
	c.applyDetachments(detached)
	newEnd := c.config.end(sent, result.Remaining)
	s.extend(extension{end: newEnd, detachments: result.Detachments})
	c.checkSession() // if the attached leases were fenced, the extension may resume them

	s.renewals.record(r.number, nil)
	c.schedule.sessionDue = c.nextSessionRenewalAt(r, sent, detached)
	return nil
}

// newDetachments validates a response, and returns the detached keys that are not processed yet.
func (s *session) newDetachments(result lease.SessionResult) ([]string, error) {
	keys, contiguous := result.DetachedSince(s.processed)
	switch {
	case result.Session.ID != s.id:
		return nil, fmt.Errorf("response is for another session: %w", lease.ErrOutcomeUnknown)
	case !contiguous:
		// The store no longer lists some detachments that this holder has never seen. Any lease might be among them,
		// so the session is unusable (DropOnGap).
		lost := &lease.SessionLostError{Session: s.id}
		return nil, fmt.Errorf("another client has acknowledged its detachments: %w", lost)
	}
	return keys, nil
}

// awaitsDetachments reports whether an extension is deferred until more detachments have arrived.
func (s *session) awaitsDetachments() bool { return s.deferred != nil }

// nextSessionRenewalAt returns when to renew the session again after r has succeeded. detached has the new detachments
// in the response.
func (c *Core) nextSessionRenewalAt(r *SessionRenewal, sent time.Duration, detached []string) time.Duration {
	s := r.session
	isLatest := s.renewals.isLatest(r.number) // no other renewal has started since r
	mayHaveMoreReleases := len(r.carried) == lease.MaxBatchRelease
	switch {
	case s.awaitsDetachments() && len(detached) > 0: // fetch the next page
		return c.now
	case isLatest && mayHaveMoreReleases: // send the next batch
		return c.now
	case s.awaitsDetachments(): // detachments are missing, but r has listed no new ones: retry as after a failure
		return min(c.schedule.sessionDue, c.sessionRetryAt(s))
	case isLatest: // the normal case
		return sent + c.config.maxInterval()
	default: // a later renewal has already scheduled the next one
		return c.schedule.sessionDue
	}
}

// sessionRetryAt returns when to retry a renewal of s that has just failed.
func (c *Core) sessionRetryAt(s *session) time.Duration {
	return c.config.retryAt(s.end, c.now, sessionBatchSize)
}

// applyDetachments takes the leases of keys out of the session.
func (c *Core) applyDetachments(keys []string) {
	for _, key := range keys {
		// The holder can have leases of several epochs for one key, but a detachment names no epoch. So it applies to
		// each of them that has asked to join this session.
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
		c.schedule.sessionDue = c.sessionRetryAt(s)
	}

	// The leases of a lapsed session are fenced, and the application may be waiting for them to resume. Tell it when the
	// store begins to reject the renewals, as for a missing permission, because that makes the wait pointless.
	newlyRejected := !wasRejected && s.renewals.rejection != nil
	if s.lapsed && newlyRejected {
		c.eachAttached(c.publish)
	}
}
