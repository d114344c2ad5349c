package web

import (
	"context"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/server/webpb"
)

func (s *webService) OpenSession(ctx context.Context, r *webpb.OpenSessionRequest) (*webpb.SessionResponse, error) {
	return sessionResponseToWeb(s.leases.OpenSession(ctx, &leasepb.OpenSessionRequest{Owner: []byte(r.GetOwner()), TtlMs: int64(r.GetTtlMs())}))
}

func (s *webService) RenewSession(ctx context.Context, r *webpb.RenewSessionRequest) (*webpb.SessionResponse, error) {
	req := &leasepb.RenewSessionRequest{Session: r.GetSession(), Owner: []byte(r.GetOwner()), Acknowledged: r.GetAcknowledged()}
	for _, one := range r.GetReleases() {
		req.Releases = append(req.Releases, release(one))
	}
	return sessionResponseToWeb(s.leases.RenewSession(ctx, req))
}

func (s *webService) Sessions(ctx context.Context, r *webpb.SessionsRequest) (*webpb.SessionsResponse, error) {
	page, err := s.leases.Sessions(ctx, &leasepb.SessionsRequest{After: r.GetAfter(), Consistency: consistencyOf(r.GetStale()), PageSize: r.GetPageSize()})
	if err != nil {
		return nil, err
	}
	response := &webpb.SessionsResponse{NowMs: float64(page.GetNowMs()), Next: page.GetNext(), Leader: leaderToWeb(page.GetLeader())}
	for _, session := range page.GetSessions() {
		response.Sessions = append(response.Sessions, sessionToWeb(session))
	}
	return response, nil
}

func sessionToWeb(s *leasepb.Session) *webpb.Session {
	return &webpb.Session{
		Session: s.GetId(), Owner: string(s.GetOwner()), Identity: string(s.GetIdentity()),
		TtlMs: durationToWeb(s.GetTtlMs()), UntilMs: float64(s.GetUntilMs()), Leases: s.GetLeases(),
	}
}

func sessionResponseToWeb(r *leasepb.SessionResponse, err error) (*webpb.SessionResponse, error) {
	if err != nil {
		return nil, err
	}
	s := sessionToWeb(r.GetSession())
	response := &webpb.SessionResponse{
		Session: s.Session, Owner: s.Owner, Identity: s.Identity, TtlMs: s.TtlMs, UntilMs: s.UntilMs, Leases: s.Leases,
		NowMs: float64(r.GetNowMs()), RemainingMs: durationToWeb(r.GetRemainingMs()), Detachments: r.GetDetachments(), Leader: leaderToWeb(r.GetLeader()),
	}
	for _, key := range r.GetDetached() {
		response.Detached = append(response.Detached, string(key))
	}
	return response, nil
}
