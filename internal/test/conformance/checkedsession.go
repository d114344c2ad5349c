package conformance

import (
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// noSession is the session of a lease that is not attached.
const noSession lease.SessionID = 0

// checkedSession sends requests for one session, and checks the responses. It embeds the request for its next renewal,
// so a check can change that by setting s.Owner, s.Acknowledged or s.Releases.
//
// A claimant sends requests for one owner and key. do() runs a request as a named step of the check.
type checkedSession struct {
	t *checkRun
	lease.RenewSessionRequest
}

// openSession opens a session with c's owner and TTL.
func (c claimant) openSession() checkedSession {
	t := c.t
	result, err := do(t, fmt.Sprintf("open a session for %q", c.owner), func() (lease.SessionResult, error) {
		return t.subject.Store.OpenSession(t.ctx, lease.OpenSessionRequest{Owner: c.owner, TTL: c.ttl})
	})
	t.wantNoError(err)
	equal(t, "remaining", result.Remaining, c.ttl)
	equal(t, "a session ID", result.Session.ID != noSession, true)
	return checkedSession{t, lease.RenewSessionRequest{Session: result.Session.ID, Owner: c.owner}}
}

func (s checkedSession) renew() (lease.SessionResult, error) {
	s.t.mayRenewTwice() // a client can resend a renewal, which makes the check sensitive to timing
	return do(s.t, fmt.Sprintf("renew session %d by %q", s.Session, s.Owner), func() (lease.SessionResult, error) {
		return s.t.subject.Store.RenewSession(s.t.ctx, s.RenewSessionRequest)
	})
}

// renewWantLeaseCount renews the session and expects this number of attached leases.
func (s checkedSession) renewWantLeaseCount(leases uint64) lease.SessionResult {
	result, err := s.renew()
	s.t.wantNoError(err)
	equal(s.t, "remaining", result.Remaining, ttl)
	equal(s.t, "attached leases", result.Session.Leases, leases)
	return result
}

// renewWantLost expects a renewal to be rejected.
func (s checkedSession) renewWantLost() {
	if _, err := s.renew(); lease.CodeOf(err) != lease.CodeSessionLost {
		s.t.failf("want SessionLostError, got %w", orSuccess(err))
	}
}

// attach renews c's lease at epoch 1 with the session. It returns the lease's session afterwards.
func (s checkedSession) attach(c claimant) lease.SessionID {
	req := c.renewal(1)
	req.Session = s.Session
	result, err := do(s.t, c.step("attach", 1), func() (lease.Result, error) {
		return s.t.subject.Store.Renew(s.t.ctx, req)
	})
	return s.t.wantSuccess(result, err).Record.Session
}

// wantAttached attaches c's lease, and expects that to succeed.
func (s checkedSession) wantAttached(c claimant) {
	equal(s.t, "session", s.attach(c), s.Session)
}

// wantNotAttached tries to attach c's lease, and expects it to be renewed but to stay standalone.
func (s checkedSession) wantNotAttached(c claimant) {
	equal(s.t, "session", s.attach(c), noSession)
}

// wantDetachedPage checks how a renewal reports the keys whose leases have left the session. all has every such key,
// oldest first. The result must omit those that s has acknowledged: if all is [a, b, c] and s.Acknowledged is 1, it
// must list [b, c], or just [b].
func (s checkedSession) wantDetachedPage(result lease.SessionResult, all []string) {
	equal(s.t, "detachments", result.Detachments, uint64(len(all)))
	equal(s.t, "acknowledged", result.Acknowledged, s.Acknowledged)
	want := all[s.Acknowledged:]
	// The store may return only the first few keys, but must return at least one if any are left.
	if pageSize := max(1, len(result.Detached)); pageSize < len(want) {
		want = want[:pageSize]
	}
	s.t.wantSequence("detached keys", result.Detached, want)
}

// hold acquires a new key and attaches it.
func (s checkedSession) hold(name string) claimant {
	c := s.t.claimant(s.Owner).forKey(s.t.key(name))
	equal(s.t, "session of a new lease", s.t.wantSuccess(c.acquire()).Record.Session, noSession)
	s.wantAttached(c)
	return c
}
