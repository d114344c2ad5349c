package api

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/lease"
)

// This file has the handlers for sessions, with which a client renews many leases in one call.
//
// A key is "attached" to a session while the session's renewals extend its lease. A release, an eviction or a revoked
// permission "detaches" the key. The client must learn of that, or it would assume that the lease is still being
// renewed. So each response lists the detached keys, until the client has acknowledged them.
//
// A renewal can also carry releases of the session's keys.

// maxIdentityBytes limits the identity of a session, which is replicated.
const maxIdentityBytes = 1 << 10

// callerOf returns the identity of a call, or "" if it is anonymous. The node that authenticated the client has
// stored the client's identity, or else its address, in the context as the call's "flow".
func callerOf(ctx context.Context) string {
	if name := flow.Of(ctx); flow.IsIdentity(name) {
		return name
	}
	return ""
}

// addSessionIdentity sets the caller's identity in those mutations that open or name a session. A session
// belongs to the identity that has opened it, and no other may use it.
func addSessionIdentity(ctx context.Context, mutations []protocol.Mutation) error {
	identity := callerOf(ctx)
	for i := range mutations {
		m := &mutations[i]
		usesSession := m.Session != 0 || m.Op == protocol.OpOpenSession
		if !usesSession {
			continue
		}
		if len(identity) > maxIdentityBytes {
			return &lease.InvalidError{
				Field:   "identity",
				Problem: fmt.Sprintf("has %d bytes", len(identity)),
				Limit:   fmt.Sprintf("at most %d bytes to use a session", maxIdentityBytes),
			}
		}
		m.Identity = identity
	}
	return nil
}

// OpenSession implements leasepb.LeaseServiceServer.
func (s *leaseServer) OpenSession(
	ctx context.Context,
	req *leasepb.OpenSessionRequest,
) (*leasepb.SessionResponse, error) {
	m, err := wire.OpenSessionFromProto(req)
	if err != nil {
		return nil, err
	}
	return route(ctx, s, routedCall[*leasepb.OpenSessionRequest, *leasepb.SessionResponse]{
		operation: wire.OpenSession,
		effect:    wire.Mutates,
		request:   req,
		remote:    leasepb.LeaseServiceClient.OpenSession,
		local: func(ctx context.Context) (*leasepb.SessionResponse, error) {
			m.SessionQuota = uint64(s.node.identityQuota(callerOf(ctx)).Sessions)
			outcomes, err := s.proposeAll(ctx, []protocol.Mutation{m})
			if err != nil {
				return nil, err
			}
			return s.sessionResponse(outcomes[0])
		},
	})
}

// RenewSession implements leasepb.LeaseServiceServer.
func (s *leaseServer) RenewSession(
	ctx context.Context,
	req *leasepb.RenewSessionRequest,
) (*leasepb.SessionResponse, error) {
	r, err := wire.RenewSessionFromProto(req)
	if err != nil {
		return nil, err
	}
	return route(ctx, s, routedCall[*leasepb.RenewSessionRequest, *leasepb.SessionResponse]{
		operation: wire.RenewSession,
		effect:    wire.Mutates,
		request:   req,
		remote:    leasepb.LeaseServiceClient.RenewSession,
		local:     func(ctx context.Context) (*leasepb.SessionResponse, error) { return s.renewSession(ctx, r) },
	})
}

// renewSession proposes the releases of r, followed by the renewal.
func (s *leaseServer) renewSession(ctx context.Context, r lease.RenewSessionRequest) (*leasepb.SessionResponse, error) {
	if err := s.applyPolicy(ctx, &r); err != nil {
		return nil, err
	}
	releaseCount := len(r.Releases)
	mutations := make([]protocol.Mutation, 0, releaseCount+1)
	for _, release := range r.Releases {
		mutations = append(mutations, protocol.MutationOf(release))
	}

	outcomes, err := s.proposeAll(ctx, append(mutations, protocol.MutationOf(r)))
	if err != nil {
		return nil, err
	}

	renewal := outcomes[releaseCount]
	if isLost(renewal.Err) {
		return nil, &lease.SessionLostError{Session: r.Session}
	}

	if releaseCount > 0 {
		if err := partialFailure(outcomes); err != nil {
			return nil, err
		}
	}
	return s.sessionResponse(renewal)
}

// partialFailure returns [lease.ErrOutcomeUnknown] if the renewal or any of its releases has failed. The client gets
// one result for the whole request, and cannot be told which parts were applied. Releasing a lease that is already lost
// is no failure.
func partialFailure(outcomes []protocol.Outcome) error {
	for _, o := range outcomes {
		if o.Err != nil && !isLost(o.Err) {
			return fmt.Errorf("%w: a part failed: %v", lease.ErrOutcomeUnknown, o.Err)
		}
	}
	return nil
}

// isLost reports whether a mutation failed because the caller has no such lease or session.
func isLost(err error) bool {
	if exhausted, ok := errors.AsType[*lease.ExhaustedError](err); ok {
		// The rate quota never rejects the renewal or release of a valid lease or session; see
		// [leaseServer.proposeAsCaller]. So such a rejection shows that the lease or session has ended.
		return exhausted.Quota == lease.QuotaRate
	}
	return lease.CodeOf(err) == lease.CodeLost || lease.CodeOf(err) == lease.CodeSessionLost
}

// applyPolicy keeps a session from renewing keys that the access policy no longer lets the caller hold. The usual check
// of permissions cannot do that, because a session's renewal names no keys. So applyPolicy detaches the forbidden keys,
// whose leases then expire. It runs on the leader, because a follower may not know all keys of the session.
func (s *leaseServer) applyPolicy(ctx context.Context, r *lease.RenewSessionRequest) error {
	backend := s.node.Backend()
	identity := callerOf(ctx)
	// There is nothing to check without a policy. A call without an identity was forwarded by a node that has
	// no policy.
	if s.node.Access == nil || identity == "" {
		return nil
	}
	// A node that has just been elected may not know all keys yet. IsLeader is false until it does, and
	// ConfirmLeadership waits for that.
	if !backend.IsLeader() {
		if err := backend.ConfirmLeadership(ctx); err != nil {
			return err
		}
	}

	policy := s.node.Access.Policy()
	r.Releases = permittedReleases(policy, identity, r.Releases)
	return s.detachForbidden(ctx, policy, *r)
}

// permittedReleases omits the releases of forbidden keys, which the caller may not release either.
//
// The leader does this, so that the same policy decides what is released and what is detached. During a reload, a
// follower with a stricter policy could drop the release of a key that the leader then keeps renewing.
func permittedReleases(policy *access.Policy, identity string, all []lease.ReleaseRequest) []lease.ReleaseRequest {
	return slices.DeleteFunc(slices.Clone(all), func(release lease.ReleaseRequest) bool {
		return !policy.Holdable(identity, release.Owner).Contains(release.Key)
	})
}

// detachForbidden detaches the keys that the caller may not hold from the session of r, a batch at a time.
func (s *leaseServer) detachForbidden(ctx context.Context, policy *access.Policy, r lease.RenewSessionRequest) error {
	backend := s.node.Backend()
	identity := callerOf(ctx)
	renewal := protocol.MutationOf(r)
	renewal.Identity = identity
	// If the session is not the caller's, leave it alone: the caller's permissions say nothing about
	// another client's keys.
	if !canSucceed(renewal, backend) {
		return nil
	}

	nextAttached := func(from string) (string, bool, error) { return backend.NextAttached(r.Session, from) }
	for {
		permitted := policy.Holdable(identity, r.Owner)
		forbidden, err := permitted.Outside(detachBatch, nextAttached)
		if err != nil {
			return fmt.Errorf("%w (%w)", lease.ErrUnavailable, err)
		}
		if len(forbidden) == 0 {
			return nil
		}
		if err := s.detach(ctx, renewal, forbidden); err != nil {
			return err
		}
	}
}

// detachBatch is how many forbidden keys are detached in one proposal. If a renewal times out, the finished
// batches stay detached, so its retry has less to do.
const detachBatch = 4000

// detach detaches keys from the session of renewal. It does not count against the caller's quota.
func (s *leaseServer) detach(ctx context.Context, renewal protocol.Mutation, keys []string) error {
	mutations := make([]protocol.Mutation, len(keys))
	for i, key := range keys {
		mutations[i] = protocol.Mutation{
			Op:       protocol.OpDetach,
			Key:      key,
			Owner:    renewal.Owner,
			Session:  renewal.Session,
			Identity: renewal.Identity,
		}
	}

	outcomes, err := s.replicate(ctx, mutations)
	for _, o := range outcomes {
		err = cmp.Or(err, o.Err)
	}
	return err
}

// sessionResponse converts the outcome of opening or renewing a session. It adds a page of the
// detached keys that the client has not acknowledged.
func (s *leaseServer) sessionResponse(o protocol.Outcome) (*leasepb.SessionResponse, error) {
	if o.Err != nil {
		return nil, o.Err
	}
	result := *o.Session
	if result.Acknowledged < result.Detachments {
		var err error
		result.Detached, err = s.node.Backend().Detached(result)
		if err != nil {
			return nil, fmt.Errorf("%w: reading the detached keys: %v", lease.ErrOutcomeUnknown, err)
		}
	}

	response := wire.SessionResultToProto(result)
	response.Leader = s.confirmedLeader()
	return response, nil
}

// Sessions implements leasepb.LeaseServiceServer.
func (s *leaseServer) Sessions(ctx context.Context, req *leasepb.SessionsRequest) (*leasepb.SessionsResponse, error) {
	r, err := wire.SessionsFromProto(req)
	if err != nil {
		return nil, err
	}

	find := func() (lease.SessionsPage, expirables, error) {
		page, err := s.node.Backend().Sessions(r)
		return page, expirables{sessions: page.Sessions, committedTime: page.Now}, err
	}

	return route(ctx, s, routedCall[*leasepb.SessionsRequest, *leasepb.SessionsResponse]{
		operation:   wire.ListSessions,
		consistency: r.Consistency,
		request:     req,
		remote:      leasepb.LeaseServiceClient.Sessions,
		local: func(ctx context.Context) (*leasepb.SessionsResponse, error) {
			page, asOf, err := readConsistently(ctx, s, r.Consistency, find)
			if err != nil {
				return nil, err
			}
			page.Now = asOf
			response := wire.SessionsPageToProto(page)
			response.Leader = s.readLeader(r.Consistency)
			return response, nil
		},
	})
}
