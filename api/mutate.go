package api

import (
	"context"
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Acquire implements leasepb.LeaseServiceServer.
func (s *leaseServer) Acquire(ctx context.Context, req *leasepb.AcquireRequest) (*leasepb.AcquireResponse, error) {
	poll, err := wire.PollFromProto(req)
	if err != nil {
		return nil, err
	}
	return route(ctx, s, routedCall[*leasepb.AcquireRequest, *leasepb.AcquireResponse]{
		operation: operationOf(poll.Mutation), effect: wire.Mutates, request: req, remote: leasepb.LeaseServiceClient.Acquire,
		local: func(ctx context.Context) (*leasepb.AcquireResponse, error) {
			poll := s.node.withQuotas(ctx, poll)
			if poll.Wait > 0 {
				a, err := mutated(s.node.Backend().Wait(ctx, poll))
				return &leasepb.AcquireResponse{Result: a, Leader: s.confirmedLeader()}, err
			}
			a, err := s.propose(ctx, poll.Mutation)
			return &leasepb.AcquireResponse{Result: a, Leader: s.confirmedLeader()}, err
		},
	})
}

// Renew implements leasepb.LeaseServiceServer.
func (s *leaseServer) Renew(ctx context.Context, req *leasepb.RenewRequest) (*leasepb.RenewResponse, error) {
	m, err := wire.RenewFromProto(req)
	if err != nil {
		return nil, err
	}
	return route(ctx, s, routedCall[*leasepb.RenewRequest, *leasepb.RenewResponse]{
		operation: operationOf(m), effect: wire.Mutates, request: req, remote: leasepb.LeaseServiceClient.Renew,
		local: func(ctx context.Context) (*leasepb.RenewResponse, error) {
			a, err := s.propose(ctx, m)
			return &leasepb.RenewResponse{Result: a, Leader: s.confirmedLeader()}, err
		},
	})
}

// Release implements leasepb.LeaseServiceServer.
func (s *leaseServer) Release(ctx context.Context, req *leasepb.ReleaseRequest) (*leasepb.ReleaseResponse, error) {
	m, err := wire.ReleaseFromProto(req)
	if err != nil {
		return nil, err
	}
	return route(ctx, s, routedCall[*leasepb.ReleaseRequest, *leasepb.ReleaseResponse]{
		operation: operationOf(m), effect: wire.Mutates, request: req, remote: leasepb.LeaseServiceClient.Release,
		local: func(ctx context.Context) (*leasepb.ReleaseResponse, error) {
			if to := string(req.GetTo()); to != "" {
				a, err := s.releaseTo(ctx, m, to)
				return &leasepb.ReleaseResponse{Result: a, Leader: s.confirmedLeader()}, err
			}
			a, err := s.propose(ctx, m)
			return &leasepb.ReleaseResponse{Result: a, Leader: s.confirmedLeader()}, err
		},
	})
}

// Forget implements leasepb.LeaseServiceServer.
func (s *leaseServer) Forget(ctx context.Context, req *leasepb.ForgetRequest) (*leasepb.ForgetResponse, error) {
	m, err := wire.ForgetFromProto(req)
	if err != nil {
		return nil, err
	}
	return route(ctx, s, routedCall[*leasepb.ForgetRequest, *leasepb.ForgetResponse]{
		operation: operationOf(m), effect: wire.Mutates, request: req, remote: leasepb.LeaseServiceClient.Forget,
		local: func(ctx context.Context) (*leasepb.ForgetResponse, error) {
			a, err := s.propose(ctx, m)
			return &leasepb.ForgetResponse{Result: a, Leader: s.confirmedLeader()}, err
		},
	})
}

func (s *leaseServer) leader() *leasepb.Leader {
	return wire.LeaderToProto(s.node.Backend().Leader())
}

func (s *leaseServer) propose(ctx context.Context, m lease.Mutation) (*leasepb.Result, error) {
	return single(s.proposeAll(ctx, []lease.Mutation{m}))
}

func (s *leaseServer) releaseTo(ctx context.Context, m lease.Mutation, to string) (*leasepb.Result, error) {
	return single(s.metered(ctx, []lease.Mutation{m}, func(ctx context.Context, identified []lease.Mutation) ([]lease.Outcome, error) {
		result, err := s.node.Backend().ReleaseTo(ctx, identified[0], to)
		return []lease.Outcome{{Result: result}}, err
	}))
}

// single converts the outcome of a proposal of one mutation.
func single(outcomes []lease.Outcome, err error) (*leasepb.Result, error) {
	if err != nil {
		return nil, err
	}
	return mutated(outcomes[0].Result, outcomes[0].Err)
}

// mutated converts the result of a mutation.
func mutated(a lease.Result, err error) (*leasepb.Result, error) {
	if err != nil {
		return nil, err
	}
	return wire.MutationResultToProto(a), nil
}

// proposeAll proposes at least one mutation, within the caller's quota.
func (s *leaseServer) proposeAll(ctx context.Context, mutations []lease.Mutation) ([]lease.Outcome, error) {
	return s.metered(ctx, mutations, s.replicate)
}

// replicate proposes mutations and returns an outcome for each. If all are unavailable, or all
// unknown, the call fails: a client would take a response for success, and cancel its other attempts.
func (s *leaseServer) replicate(ctx context.Context, mutations []lease.Mutation) ([]lease.Outcome, error) {
	outcomes, err := s.node.Backend().Propose(ctx, mutations)
	if err == nil && len(outcomes) != len(mutations) {
		err = fmt.Errorf("%d mutations have %d outcomes: %w", len(mutations), len(outcomes), lease.ErrOutcomeUnknown)
	}
	for _, code := range []lease.Code{lease.CodeUnavailable, lease.CodeOutcomeUnknown} {
		if err == nil && len(outcomes) > 0 && !slices.ContainsFunc(outcomes, func(o lease.Outcome) bool { return lease.CodeOf(o.Err) != code }) {
			return nil, outcomes[0].Err
		}
	}
	return outcomes, err
}
