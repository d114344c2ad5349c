package api

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file serves batches of renewals and releases. The response has one result for each request, in the same
// order. A request gets its result at one of three stages:
//
//   - If the policy denies it, the [authorizer] removes it before the handler runs. [rejectionsOf] returns its
//     error.
//   - If it is invalid, [newBatch] records its error.
//   - Otherwise the leader proposes it, together with all other valid ones.

// BatchRenew implements leasepb.LeaseServiceServer. It proposes all valid renewals together;
// only the invalid ones fail.
func (s *leaseServer) BatchRenew(ctx context.Context, req *leasepb.BatchRenewRequest) (*leasepb.BatchResponse, error) {
	if err := checkRenewals(req); err != nil {
		return nil, err
	}
	b := newBatch(req.GetRenewals(), wire.RenewFromProto)
	return serveBatch(ctx, s, "renew", req, b, leasepb.LeaseServiceClient.BatchRenew)
}

// BatchRelease implements leasepb.LeaseServiceServer. It proposes all valid releases together;
// only the invalid ones fail.
func (s *leaseServer) BatchRelease(
	ctx context.Context,
	req *leasepb.BatchReleaseRequest,
) (*leasepb.BatchResponse, error) {
	if err := checkReleases(req); err != nil {
		return nil, err
	}
	b := newBatch(req.GetReleases(), wire.BatchedReleaseFromProto)
	return serveBatch(ctx, s, "release", req, b, leasepb.LeaseServiceClient.BatchRelease)
}

// serveBatch proposes b, which was read from req, if this node is the leader, and otherwise forwards req with remote.
func serveBatch[Request any](
	ctx context.Context,
	s *leaseServer,
	name string,
	req Request,
	b *batch,
	remote func(leasepb.LeaseServiceClient, context.Context, Request, ...grpc.CallOption) (*leasepb.BatchResponse, error),
) (*leasepb.BatchResponse, error) {
	if len(b.valid) == 0 {
		s.node.Backend().CountRequest(ctx)
		return &leasepb.BatchResponse{Results: rejectionsOf(ctx).insertInto(b.results), Leader: s.leader()}, nil
	}

	response, err := route(ctx, s, routedCall[Request, *leasepb.BatchResponse]{
		operation: wire.BatchOperation{Name: name, Leases: len(b.results)},
		effect:    wire.Mutates,
		request:   req,
		remote:    remote,
		local: func(ctx context.Context) (*leasepb.BatchResponse, error) {
			outcomes, err := s.proposeAll(ctx, b.valid)
			if err != nil {
				return nil, err
			}
			b.setOutcomes(outcomes)
			return &leasepb.BatchResponse{Results: b.results, Leader: s.batchLeader(outcomes)}, nil
		},
	})
	if err != nil {
		return nil, err
	}
	response.Results = rejectionsOf(ctx).insertInto(response.GetResults())
	return response, nil
}

// checkRenewals and checkReleases enforce the batch limit before anything is allocated per element.
// A small request can have very many elements.
func checkRenewals(r *leasepb.BatchRenewRequest) error {
	return checkBatch("renewals", len(r.GetRenewals()), lease.MaxBatchRenew)
}

func checkReleases(r *leasepb.BatchReleaseRequest) error {
	return checkBatch("releases", len(r.GetReleases()), lease.MaxBatchRelease)
}

func checkBatch(field string, n, limit int) error {
	if n > limit {
		return &lease.InvalidError{
			Field:   field,
			Problem: fmt.Sprintf("has %d", n),
			Limit:   fmt.Sprintf("at most %d", limit),
		}
	}
	return nil
}

// batch collects the results of a batch in the order of its requests. An invalid request gets its
// result immediately, and the valid ones get theirs after they have been proposed.
type batch struct {
	results []*leasepb.BatchResult
	// valid has the valid requests. The result of valid[i] belongs in results[positions[i]].
	valid     []protocol.Mutation
	positions []int
}

// newBatch converts each request of a batch with read.
func newBatch[P any](requests []P, read func(P) (protocol.Mutation, error)) *batch {
	n := len(requests)
	b := &batch{
		results:   make([]*leasepb.BatchResult, n),
		valid:     make([]protocol.Mutation, 0, n),
		positions: make([]int, 0, n),
	}

	for i, r := range requests {
		m, err := read(r)
		if err != nil {
			b.results[i] = failedResult(err)
			continue
		}
		b.valid = append(b.valid, m)
		b.positions = append(b.positions, i)
	}
	return b
}

// setOutcomes sets the results of the valid requests.
func (b *batch) setOutcomes(outcomes []protocol.Outcome) {
	for i, o := range outcomes {
		if o.Err != nil {
			b.results[b.positions[i]] = failedResult(annotate(operationOf(b.valid[i]), wire.Mutates, o.Err))
			continue
		}
		b.results[b.positions[i]] = wire.BatchResultToProto(o.Result)
	}
}

func failedResult(err error) *leasepb.BatchResult {
	return &leasepb.BatchResult{Result: &leasepb.BatchResult_Error{Error: wire.FailureToProto(err)}}
}
