package lease

import (
	"fmt"
	"time"
)

// SessionID identifies a session. It is between 1 and [MaxEpoch], or 0 for none. A cluster never
// reuses an ID, even after a restore. It is not a credential: every read shows it.
type SessionID uint64

// Session keeps any number of leases alive with one renewal. Package holder manages sessions
// automatically; use them directly only to implement a holder.
//
// Every lease starts standalone. A renewal with [RenewRequest.Session] attaches it. An acquire cannot,
// because its response may be lost, and the session would then keep a lease alive that nobody knows of.
// An attached lease lasts until the session expires, but at least as long as its own grant and renewals
// promised.
//
// A release by any caller, an eviction, a forget, a move to another session, or the loss of the
// permission to hold the key detaches the lease, which the session then no longer extends.
//
// The holder has to learn of each detachment, or it would go on believing that the session extends that lease. So
// the session numbers its detachments from 1, and every [Store.RenewSession] reports their keys until the holder
// acknowledges them. For example, after a, b and c have been detached, a renewal with Acknowledged 1 returns
// Detachments 3, Acknowledged 1, and the keys b and c.
type Session struct {
	ID    SessionID
	Owner string
	// Identity is the authenticated client that opened the session, and the only one that can use
	// it. It is empty if the client is not authenticated.
	Identity string
	// TTL is how long the session lasts after each renewal.
	TTL time.Duration
	// Until is when the session expires on the cluster clock. It never decreases, and an expired
	// session never resumes.
	Until Instant
	// Leases is the number of attached leases.
	Leases uint64
}

// OpenSessionRequest is the argument of [Store.OpenSession].
type OpenSessionRequest struct {
	Owner string
	TTL   time.Duration
	// Clock and OnAttempt work as in [AcquireRequest].
	Clock     Clock
	OnAttempt func(error)
}

// RenewSessionRequest is the argument of [Store.RenewSession].
type RenewSessionRequest struct {
	Session SessionID
	Owner   string
	// Acknowledged is the number of detachments that the holder has processed. The session drops them.
	Acknowledged uint64
	// Releases are applied before the renewal, so that the session does not keep leases whose own
	// release has failed. The limits are those of [Store.BatchRelease]. If the call succeeds, none of
	// them is attached any longer.
	Releases []ReleaseRequest
	// Clock and OnAttempt work as in [AcquireRequest].
	Clock     Clock
	OnAttempt func(error)
}

// SessionResult is the result of opening or renewing a session.
type SessionResult struct {
	Session Session
	// Now, Remaining and SentAt work as in [Result]. Remaining applies to the attached leases only
	// once the holder has processed all the detachments that Detachments counts. Until then, it cannot
	// know which leases are still attached.
	Now       Instant
	Remaining time.Duration
	SentAt    time.Duration
	// Detachments is the number of detachments before this renewal, including those by its releases.
	Detachments uint64
	// Acknowledged is the number of detachments that precede Detached.
	Acknowledged uint64
	// Detached is one page of keys: those of detachments Acknowledged+1, Acknowledged+2 and so on. It
	// may end before Detachments: acknowledge it to get the next. Use [SessionResult.DetachedSince] to
	// read it. Do not modify the slice.
	Detached []string
}

// DetachedSince returns the keys in Detached that are new to a holder that has already processed the given number
// of detachments. For example, if Acknowledged is 1, Detached is b and c, and processed is 2, it returns c.
//
// If ok is false, another caller has acknowledged detachments that the holder never saw, and the holder must treat
// the session as lost.
//
// The holder must not apply this or any later result to a detached lease. It renews the lease with
// [RenewRequest.Session], which either attaches it again or reports why it is lost.
func (r SessionResult) DetachedSince(processed uint64) (keys []string, ok bool) {
	if r.Acknowledged > processed {
		return nil, false
	}
	seen := min(processed-r.Acknowledged, uint64(len(r.Detached)))
	return r.Detached[seen:], true
}

// SessionsRequest requests a page of the unexpired sessions, in ID order.
type SessionsRequest struct {
	// After is the Next of the previous page, or 0 for the first.
	After       SessionID
	Consistency Consistency
	// PageSize is at most [MaxPageSize]. Zero means [DefaultPageSize].
	PageSize int
}

// SessionsPage is a page of sessions.
type SessionsPage struct {
	Sessions []Session
	// Now is the cluster clock of the whole page.
	Now Instant
	// Next is 0 on the last page.
	Next SessionID
}

// SessionLostError rejects the renewal of a session that has expired, or belongs to another owner or
// identity. Its leases last until their deadlines: open a new session and attach them to it.
type SessionLostError struct {
	Session SessionID
}

func (e *SessionLostError) Error() string {
	return fmt.Sprintf("session %d has expired or belongs to another client: open a new session", e.Session)
}

// Code returns [CodeSessionLost].
func (e *SessionLostError) Code() Code { return CodeSessionLost }
