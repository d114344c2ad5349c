package api

import (
	"context"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// Waiters implements leasepb.LeaseServiceServer. Only the leader knows the queue. It confirms its
// leadership first: the queue of a deposed leader is void.
func (s *leaseServer) Waiters(ctx context.Context, req *leasepb.WaitersRequest) (*leasepb.WaitersResponse, error) {
	r, err := wire.WaitersFromProto(req)
	if err != nil {
		return nil, err
	}
	return route(ctx, s, routedCall[*leasepb.WaitersRequest, *leasepb.WaitersResponse]{
		operation: wire.OperationName{Name: "waiters", Key: r.Key},
		request:   req,
		remote:    leasepb.LeaseServiceClient.Waiters,
		local: func(ctx context.Context) (*leasepb.WaitersResponse, error) {
			if err := s.node.Backend().ConfirmLeadership(ctx); err != nil {
				return nil, err
			}
			page, err := s.node.Backend().Waiters(r)
			if err != nil {
				return nil, err
			}
			response := wire.WaitersPageToProto(page)
			response.Leader = s.leader()
			return response, nil
		},
	})
}
