package api

import (
	"context"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Evict implements leasepb.LeaseServiceServer. An operator calls it to revoke a lease. [route] runs the
// function local if this node is the leader, and otherwise forwards the request with remote.
func (s *leaseServer) Evict(ctx context.Context, req *leasepb.EvictRequest) (*leasepb.Result, error) {
	m, err := wire.EvictFromProto(req)
	if err != nil {
		return nil, err
	}
	return route(ctx, s, routedCall[*leasepb.EvictRequest, *leasepb.Result]{
		operation: operationOf(m),
		effect:    wire.Mutates,
		request:   req,
		remote:    leasepb.LeaseServiceClient.Evict,
		local: func(ctx context.Context) (*leasepb.Result, error) {
			return s.propose(ctx, m)
		},
	})
}

// Retire implements leasepb.LeaseServiceServer. It deletes the records of unused keys. Each key gets its own
// result, so an invalid key does not fail the others.
func (s *leaseServer) Retire(ctx context.Context, req *leasepb.RetireRequest) (*leasepb.BatchResponse, error) {
	if err := checkBatch("keys", len(req.GetKeys()), lease.MaxBatchRetire); err != nil {
		return nil, err
	}
	b := newBatch(req.GetKeys(), wire.RetireFromProto(req))
	if len(b.valid) == 0 {
		return &leasepb.BatchResponse{Results: b.results, Leader: s.leader()}, nil
	}

	return route(ctx, s, routedCall[*leasepb.RetireRequest, *leasepb.BatchResponse]{
		operation: wire.BatchOperation{Name: "retire", Leases: len(b.results)},
		effect:    wire.Mutates,
		request:   req,
		remote:    leasepb.LeaseServiceClient.Retire,
		local: func(ctx context.Context) (*leasepb.BatchResponse, error) {
			outcomes, err := s.proposeAll(ctx, b.valid)
			if err != nil {
				return nil, err
			}
			b.setOutcomes(outcomes)
			return &leasepb.BatchResponse{Results: b.results, Leader: s.batchLeader(outcomes)}, nil
		},
	})
}
