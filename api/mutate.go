package api

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Acquire implements leasepb.LeaseServiceServer.
func (s *leaseServer) Acquire(ctx context.Context, req *leasepb.AcquireRequest) (*leasepb.Result, error) {
	poll, err := wire.PollFromProto(req)
	if err != nil {
		return nil, err
	}
	return route(ctx, s, routedCall[*leasepb.AcquireRequest, *leasepb.Result]{
		operation: operationOf(poll.Mutation),
		effect:    wire.Mutates,
		request:   req,
		remote:    leasepb.LeaseServiceClient.Acquire,
		local: func(ctx context.Context) (*leasepb.Result, error) {
			poll := s.node.withQuotas(ctx, poll)
			if poll.Wait > 0 {
				return s.mutated(s.node.Backend().Wait(ctx, poll))
			}
			return s.propose(ctx, poll.Mutation)
		},
	})
}

// Renew implements leasepb.LeaseServiceServer.
func (s *leaseServer) Renew(ctx context.Context, req *leasepb.RenewRequest) (*leasepb.Result, error) {
	m, err := wire.RenewFromProto(req)
	if err != nil {
		return nil, err
	}
	return route(ctx, s, routedCall[*leasepb.RenewRequest, *leasepb.Result]{
		operation: operationOf(m),
		effect:    wire.Mutates,
		request:   req,
		remote:    leasepb.LeaseServiceClient.Renew,
		local: func(ctx context.Context) (*leasepb.Result, error) {
			return s.propose(ctx, m)
		},
	})
}

// Release implements leasepb.LeaseServiceServer.
func (s *leaseServer) Release(ctx context.Context, req *leasepb.ReleaseRequest) (*leasepb.Result, error) {
	m, err := wire.ReleaseFromProto(req)
	if err != nil {
		return nil, err
	}
	return route(ctx, s, routedCall[*leasepb.ReleaseRequest, *leasepb.Result]{
		operation: operationOf(m),
		effect:    wire.Mutates,
		request:   req,
		remote:    leasepb.LeaseServiceClient.Release,
		local: func(ctx context.Context) (*leasepb.Result, error) {
			if to := req.GetTo(); to != "" {
				return s.releaseTo(ctx, m, to)
			}
			return s.propose(ctx, m)
		},
	})
}

// Forget implements leasepb.LeaseServiceServer.
func (s *leaseServer) Forget(ctx context.Context, req *leasepb.ForgetRequest) (*leasepb.Result, error) {
	m, err := wire.ForgetFromProto(req)
	if err != nil {
		return nil, err
	}
	return route(ctx, s, routedCall[*leasepb.ForgetRequest, *leasepb.Result]{
		operation: operationOf(m),
		effect:    wire.Mutates,
		request:   req,
		remote:    leasepb.LeaseServiceClient.Forget,
		local: func(ctx context.Context) (*leasepb.Result, error) {
			return s.propose(ctx, m)
		},
	})
}

func (s *leaseServer) leader() *leasepb.Leader {
	return wire.LeaderToProto(s.node.Backend().Leader())
}

func (s *leaseServer) propose(ctx context.Context, m lease.Mutation) (*leasepb.Result, error) {
	return s.single(s.proposeAll(ctx, []lease.Mutation{m}))
}

// releaseTo proposes a release that hands the key to the waiting owner to.
func (s *leaseServer) releaseTo(ctx context.Context, m lease.Mutation, to string) (*leasepb.Result, error) {
	handOver := func(ctx context.Context, identified []lease.Mutation) ([]lease.Outcome, error) {
		result, err := s.node.Backend().ReleaseTo(ctx, identified[0], to)
		return []lease.Outcome{{Result: result}}, err
	}
	return s.single(s.metered(ctx, []lease.Mutation{m}, handOver))
}

// single converts the outcome of a proposal of one mutation.
func (s *leaseServer) single(outcomes []lease.Outcome, err error) (*leasepb.Result, error) {
	if err != nil {
		return nil, err
	}
	return s.mutated(outcomes[0].Result, outcomes[0].Err)
}

// mutated converts the result of a mutation.
func (s *leaseServer) mutated(a lease.Result, err error) (*leasepb.Result, error) {
	if err != nil {
		return nil, err
	}
	response := wire.MutationResultToProto(a)
	response.Leader = s.confirmedLeader()
	return response, nil
}

// proposeAll proposes at least one mutation, within the caller's quota.
func (s *leaseServer) proposeAll(ctx context.Context, mutations []lease.Mutation) ([]lease.Outcome, error) {
	return s.metered(ctx, mutations, s.replicate)
}

// replicate proposes mutations and returns an outcome for each. If all are unavailable, or all
// unknown, the call fails: a client would take a response for success, and cancel its other attempts.
func (s *leaseServer) replicate(ctx context.Context, mutations []lease.Mutation) ([]lease.Outcome, error) {
	outcomes, err := s.node.Backend().Propose(ctx, mutations)
	if err != nil {
		return outcomes, err
	}
	if len(outcomes) != len(mutations) {
		return outcomes, fmt.Errorf("%d mutations have %d outcomes: %w",
			len(mutations), len(outcomes), lease.ErrOutcomeUnknown)
	}
	if allFailedWith(outcomes, lease.CodeUnavailable) || allFailedWith(outcomes, lease.CodeOutcomeUnknown) {
		return nil, outcomes[0].Err
	}
	return outcomes, nil
}

// allFailedWith reports whether there are outcomes, and each is an error with that code.
func allFailedWith(outcomes []lease.Outcome, code lease.Code) bool {
	for _, o := range outcomes {
		if lease.CodeOf(o.Err) != code {
			return false
		}
	}
	return len(outcomes) > 0
}
