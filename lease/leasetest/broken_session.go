package leasetest

import (
	"context"

	"github.com/leasenode/leasenode/lease"
)

// This file has the stores that break the rules of sessions. [BrokenStores] says what each does wrong.

func renewsSession(
	renew func(context.Context, lease.Store, lease.RenewSessionRequest) (lease.SessionResult, error),
) wrapper {
	return func(s lease.Store) lease.Store {
		onRenew := func(ctx context.Context, req lease.RenewSessionRequest) (lease.SessionResult, error) {
			return renew(ctx, s, req)
		}
		return Override{Store: s, OnRenewSession: onRenew}
	}
}

func feignsAttachment(ctx context.Context, s lease.Store, req lease.RenewRequest) (lease.Result, error) {
	session := req.Session
	req.Session = 0
	result, err := s.Renew(ctx, req)
	result.Record.Session = session
	return result, err
}

func resumesSession(ctx context.Context, s lease.Store, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	result, err := s.RenewSession(ctx, req)
	if lease.CodeOf(err) == lease.CodeSessionLost {
		result, err = s.OpenSession(ctx, lease.OpenSessionRequest{Owner: req.Owner, TTL: ttl})
		result.Session.ID = req.Session
	}
	return result, err
}

func hidesDetached(ctx context.Context, s lease.Store, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	result, err := s.RenewSession(ctx, req)
	result.Detachments = 0
	result.Detached = nil
	return result, err
}

func endsAtFirstPage(ctx context.Context, s lease.Store, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	result, err := s.RenewSession(ctx, req)
	result.Detachments = result.Acknowledged + uint64(len(result.Detached))
	return result, err
}

func echoesAcknowledged(
	ctx context.Context, s lease.Store, req lease.RenewSessionRequest,
) (lease.SessionResult, error) {
	result, err := s.RenewSession(ctx, req)
	result.Acknowledged = min(result.Acknowledged, req.Acknowledged)
	return result, err
}

func skipsSessionReleases(
	ctx context.Context, s lease.Store, req lease.RenewSessionRequest,
) (lease.SessionResult, error) {
	req.Releases = nil
	return s.RenewSession(ctx, req)
}
