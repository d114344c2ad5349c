package conformance

import (
	"context"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/lease/leasetest"
)

// This file has the stores that break the rules of sessions. Each function replaces one method of the
// correct store s; see [BrokenStores].
//
// A lease that leaves its session is detached. A session renewal has to report such leases, in pages, until the
// holder acknowledges them; see [lease.Session].

// renewsSession returns a wrapper that replaces RenewSession.
func renewsSession(
	renew func(context.Context, lease.Store, lease.RenewSessionRequest) (lease.SessionResult, error),
) wrapper {
	return func(s lease.Store) lease.Store {
		onRenew := func(ctx context.Context, req lease.RenewSessionRequest) (lease.SessionResult, error) {
			return renew(ctx, s, req)
		}
		return leasetest.Override{Store: s, OnRenewSession: onRenew}
	}
}

// feignsAttachment reports that it has attached the lease to the session, but has not.
func feignsAttachment(ctx context.Context, s lease.Store, req lease.RenewRequest) (lease.Result, error) {
	session := req.Session
	req.Session = 0
	result, err := s.Renew(ctx, req)
	result.Record.Session = session
	return result, err
}

// resumesSession reports success for a session that is lost.
func resumesSession(ctx context.Context, s lease.Store, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	result, err := s.RenewSession(ctx, req)
	if lease.CodeOf(err) == lease.CodeSessionLost {
		result, err = s.OpenSession(ctx, lease.OpenSessionRequest{Owner: req.Owner, TTL: ttl})
		result.Session.ID = req.Session
	}
	return result, err
}

// hidesDetached reports no detachments.
func hidesDetached(ctx context.Context, s lease.Store, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	result, err := s.RenewSession(ctx, req)
	result.Detachments = 0
	result.Detached = nil
	return result, err
}

// endsAtFirstPage pretends that there are no detachments beyond the page that it returns.
func endsAtFirstPage(ctx context.Context, s lease.Store, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	result, err := s.RenewSession(ctx, req)
	result.Detachments = result.Acknowledged + uint64(len(result.Detached))
	return result, err
}

// echoesAcknowledged conceals that another caller has acknowledged more detachments than this one.
func echoesAcknowledged(
	ctx context.Context, s lease.Store, req lease.RenewSessionRequest,
) (lease.SessionResult, error) {
	result, err := s.RenewSession(ctx, req)
	result.Acknowledged = min(result.Acknowledged, req.Acknowledged)
	return result, err
}

// skipsSessionReleases ignores the releases that come with a session renewal.
func skipsSessionReleases(
	ctx context.Context, s lease.Store, req lease.RenewSessionRequest,
) (lease.SessionResult, error) {
	req.Releases = nil
	return s.RenewSession(ctx, req)
}
