package api

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/callstream"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file has the handlers that change one lease. Each validates its request, and passes [route] two ways to serve
// it: local() runs if this node is the leader, and remote() forwards the request otherwise.
//
// On the leader, propose() and proposeAll() pass a mutation to [leaseServer.proposeAsCaller], which applies the
// client's rate quota. replicate() then hands it to Raft.

// Acquire implements leasepb.LeaseServiceServer. The request is converted to a [protocol.Poll], which is the
// mutation together with how long it may wait if the key is held.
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
			if poll.Wait == 0 {
				return s.propose(ctx, poll.Mutation)
			}
			if s.mode == localOnly { // not for clients, which need the cluster ID in the header
				ctx = callstream.RelayPark(ctx)
			}
			return s.resultToProto(s.node.Backend().Wait(ctx, poll))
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

// Forget implements leasepb.LeaseServiceServer. It records that the data written for a key up to an epoch is
// erased.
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

// propose proposes one mutation, and returns its response.
func (s *leaseServer) propose(ctx context.Context, m protocol.Mutation) (*leasepb.Result, error) {
	return s.onlyOutcomeToProto(s.proposeAll(ctx, []protocol.Mutation{m}))
}

// releaseTo proposes a release that hands the key to the named waiting owner.
func (s *leaseServer) releaseTo(ctx context.Context, m protocol.Mutation, to string) (*leasepb.Result, error) {
	handOver := func(ctx context.Context, mutations []protocol.Mutation) ([]protocol.Outcome, error) {
		result, err := s.node.Backend().ReleaseTo(ctx, mutations[0], to)
		return []protocol.Outcome{{Result: result}}, err
	}
	return s.onlyOutcomeToProto(s.proposeAsCaller(ctx, []protocol.Mutation{m}, handOver))
}

// onlyOutcomeToProto converts the return values of a proposal of one mutation to a response.
func (s *leaseServer) onlyOutcomeToProto(outcomes []protocol.Outcome, err error) (*leasepb.Result, error) {
	if err != nil {
		return nil, err
	}
	return s.resultToProto(outcomes[0].Result, outcomes[0].Err)
}

// resultToProto converts the result of a committed mutation to a response, or passes on err.
func (s *leaseServer) resultToProto(result lease.Result, err error) (*leasepb.Result, error) {
	if err != nil {
		return nil, err
	}
	response := wire.MutationResultToProto(result)
	response.Leader = s.confirmedLeader()
	return response, nil
}

// proposeAll proposes at least one mutation, within the caller's quota.
func (s *leaseServer) proposeAll(ctx context.Context, mutations []protocol.Mutation) ([]protocol.Outcome, error) {
	return s.proposeAsCaller(ctx, mutations, s.replicate)
}

// replicate proposes mutations and returns an outcome for each.
//
// If all outcomes are UNAVAILABLE, or all are OUTCOME_UNKNOWN, it fails the whole call instead. A client may
// have sent the same batch to several nodes. It takes the first response and cancels the other attempts, so a
// response that consists only of such errors could displace a useful one.
func (s *leaseServer) replicate(ctx context.Context, mutations []protocol.Mutation) ([]protocol.Outcome, error) {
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
func allFailedWith(outcomes []protocol.Outcome, code lease.Code) bool {
	for _, o := range outcomes {
		if lease.CodeOf(o.Err) != code {
			return false
		}
	}
	return len(outcomes) > 0
}
