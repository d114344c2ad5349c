package wire

import (
	"cmp"
	"fmt"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// OpenSessionToProto converts r, as [AcquireToProto] does.
func OpenSessionToProto(r lease.OpenSessionRequest) (*leasepb.OpenSessionRequest, error) {
	if err := protocol.MutationOf(r).Validate(); err != nil {
		return nil, err
	}
	return &leasepb.OpenSessionRequest{Owner: r.Owner, TtlMs: int32(r.TTL.Milliseconds())}, nil
}

// OpenSessionFromProto converts p, or returns an [*lease.InvalidError].
func OpenSessionFromProto(p *leasepb.OpenSessionRequest) (protocol.Mutation, error) {
	ttl, err := protocol.TTLFromMillis(int64(p.GetTtlMs()))
	m := protocol.MutationOf(lease.OpenSessionRequest{Owner: p.GetOwner(), TTL: ttl})
	return m, cmp.Or(err, m.Validate())
}

// RenewSessionToProto converts r.
func RenewSessionToProto(r lease.RenewSessionRequest) *leasepb.RenewSessionRequest {
	p := &leasepb.RenewSessionRequest{Session: uint64(r.Session), Owner: r.Owner, Acknowledged: r.Acknowledged}
	for _, release := range r.Releases {
		p.Releases = append(p.Releases, ReleaseToProto(release))
	}
	return p
}

// RenewSessionFromProto converts p, or returns an [*lease.InvalidError].
func RenewSessionFromProto(p *leasepb.RenewSessionRequest) (lease.RenewSessionRequest, error) {
	r := lease.RenewSessionRequest{
		Session:      lease.SessionID(p.GetSession()),
		Owner:        p.GetOwner(),
		Acknowledged: p.GetAcknowledged(),
	}
	for _, release := range p.GetReleases() {
		r.Releases = append(r.Releases, releaseFromProto(release))
	}
	return r, protocol.ValidateRenewSession(r)
}

// SessionResultToProto converts the result of opening or renewing a session. It rounds the remaining time down,
// because a holder relies on it.
func SessionResultToProto(r lease.SessionResult) *leasepb.SessionResponse {
	s := sessionToProto(r.Session)
	return &leasepb.SessionResponse{
		Session:      s.Session,
		Owner:        s.Owner,
		Identity:     s.Identity,
		TtlMs:        s.TtlMs,
		UntilMs:      s.UntilMs,
		Leases:       s.Leases,
		NowMs:        float64(r.Now.Millis()),
		RemainingMs:  clampMillis(millisDown(r.Remaining)),
		Detachments:  r.Detachments,
		Acknowledged: r.Acknowledged,
		Detached:     r.Detached,
	}
}

// SessionResultFromProto is the inverse of [SessionResultToProto]. A malformed result is an error
// without a code.
func SessionResultFromProto(p *leasepb.SessionResponse) (lease.SessionResult, error) {
	session, sessionErr := sessionFromProto(&leasepb.Session{
		Session:  p.GetSession(),
		Owner:    p.GetOwner(),
		Identity: p.GetIdentity(),
		TtlMs:    p.GetTtlMs(),
		UntilMs:  p.GetUntilMs(),
		Leases:   p.GetLeases(),
	})

	now, nowErr := instantFromProto("now_ms", p.GetNowMs())
	remaining, remainingErr := remainingFromProto(int64(p.GetRemainingMs()))
	if err := cmp.Or(sessionErr, nowErr, remainingErr); err != nil {
		return lease.SessionResult{}, fmt.Errorf("malformed result: %w", err)
	}

	return lease.SessionResult{
		Session:      session,
		Now:          now,
		Remaining:    remaining,
		Detachments:  p.GetDetachments(),
		Acknowledged: p.GetAcknowledged(),
		Detached:     p.GetDetached(),
	}, nil
}

// SessionsToProto converts a request to list sessions, or returns an [*lease.InvalidError] for its page size.
func SessionsToProto(r lease.SessionsRequest) (*leasepb.SessionsRequest, error) {
	if _, err := protocol.PageSize(r.PageSize); err != nil {
		return nil, err
	}
	return &leasepb.SessionsRequest{
		After:    uint64(r.After),
		Stale:    r.Consistency == lease.Stale,
		PageSize: int32(r.PageSize),
	}, nil
}

// SessionsFromProto is the inverse of [SessionsToProto], with the default for a page size of 0.
func SessionsFromProto(p *leasepb.SessionsRequest) (lease.SessionsRequest, error) {
	size, err := protocol.PageSize(int(p.GetPageSize()))
	return lease.SessionsRequest{
		After:       lease.SessionID(p.GetAfter()),
		Consistency: consistencyOf(p),
		PageSize:    size,
	}, err
}

// SessionsPageToProto converts page.
func SessionsPageToProto(page lease.SessionsPage) *leasepb.SessionsResponse {
	p := &leasepb.SessionsResponse{NowMs: float64(page.Now.Millis()), Next: uint64(page.Next)}
	for _, s := range page.Sessions {
		p.Sessions = append(p.Sessions, sessionToProto(s))
	}
	return p
}

// SessionsPageFromProto is the inverse of [SessionsPageToProto]. A malformed page is an error
// without a code.
func SessionsPageFromProto(p *leasepb.SessionsResponse) (lease.SessionsPage, error) {
	now, err := instantFromProto("now_ms", p.GetNowMs())
	if err != nil {
		return lease.SessionsPage{}, fmt.Errorf("malformed page: %w", err)
	}
	page := lease.SessionsPage{Now: now, Next: lease.SessionID(p.GetNext())}
	for _, s := range p.GetSessions() {
		session, err := sessionFromProto(s)
		if err != nil {
			return lease.SessionsPage{}, fmt.Errorf("malformed page: %w", err)
		}
		page.Sessions = append(page.Sessions, session)
	}
	return page, nil
}

func sessionToProto(s lease.Session) *leasepb.Session {
	return &leasepb.Session{
		Session:  uint64(s.ID),
		Owner:    s.Owner,
		Identity: s.Identity,
		TtlMs:    clampMillis(s.TTL.Milliseconds()),
		UntilMs:  float64(s.Until.Millis()),
		Leases:   s.Leases,
	}
}

func sessionFromProto(p *leasepb.Session) (lease.Session, error) {
	ttl, err := protocol.TTLFromMillis(int64(p.GetTtlMs()))
	if err != nil || p.GetSession() == 0 { // no session has the ID 0
		return lease.Session{}, fmt.Errorf("session %d with ttl_ms %d is out of range", p.GetSession(), p.GetTtlMs())
	}
	until, err := instantFromProto("until_ms", p.GetUntilMs())
	return lease.Session{
		ID:       lease.SessionID(p.GetSession()),
		Owner:    p.GetOwner(),
		Identity: p.GetIdentity(),
		TTL:      ttl,
		Until:    until,
		Leases:   p.GetLeases(),
	}, err
}
