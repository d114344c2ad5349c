package client

import (
	"context"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// OpenSession implements [lease.Store]. Each attempt may open a session. The unused ones count
// toward the quota until they expire.
func (c *Client) OpenSession(ctx context.Context, req lease.OpenSessionRequest) (lease.SessionResult, error) {
	p, err := wire.OpenSessionToProto(req)
	if err != nil {
		return lease.SessionResult{}, err
	}
	return c.mutateSession(ctx, &rpc[*leasepb.SessionResponse]{
		operation: wire.OpenSession,
		onAttempt: req.OnAttempt,
		do:        method(service.OpenSession, p),
		clock:     req.Clock,
	})
}

// RenewSession implements [lease.Store].
func (c *Client) RenewSession(ctx context.Context, req lease.RenewSessionRequest) (lease.SessionResult, error) {
	if err := protocol.ValidateRenewSession(req); err != nil {
		return lease.SessionResult{}, err
	}
	return c.mutateSession(ctx, &rpc[*leasepb.SessionResponse]{
		operation: wire.RenewSession,
		onAttempt: req.OnAttempt,
		do:        method(service.RenewSession, wire.RenewSessionToProto(req)),
		clock:     req.Clock,
	})
}

// mutateSession sends r to the leader, with retries, and decodes the result. It sets SentAt to the time on
// r.clock at which the successful attempt was sent.
func (c *Client) mutateSession(ctx context.Context, r *rpc[*leasepb.SessionResponse]) (lease.SessionResult, error) {
	r.effect = wire.Mutates
	r.class = sessionCall
	r.renews = true
	reply, err := callTimed(ctx, c.conns, r)
	if err != nil {
		return lease.SessionResult{}, err
	}
	result, err := wire.SessionResultFromProto(reply.resp)
	if err != nil {
		return lease.SessionResult{}, r.malformed(err)
	}
	result.SentAt = reply.sentAt
	return result, nil
}

// Sessions returns a page of the unexpired sessions. It requires the read permission on all keys.
func (c *Client) Sessions(ctx context.Context, req lease.SessionsRequest) (lease.SessionsPage, error) {
	p, err := wire.SessionsToProto(req)
	if err != nil {
		return lease.SessionsPage{}, err
	}
	r := &rpc[*leasepb.SessionsResponse]{operation: wire.ListSessions, do: method(service.Sessions, p)}
	resp, err := read(ctx, c, req.Consistency, r)
	if err != nil {
		return lease.SessionsPage{}, err
	}
	page, err := wire.SessionsPageFromProto(resp)
	return page, r.malformed(err)
}
