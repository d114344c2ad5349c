package api

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// recordBatch keeps the rejections among the results of a batch, unless another node has forwarded
// it: that node keeps them.
func recordBatch[R holdingRequest](ctx context.Context, s *leaseServer, requests []R, results []*leasepb.MutationResult) {
	if s.mode == localOnly {
		return
	}
	for i, result := range results {
		if failure := result.GetFailure(); failure != nil {
			s.node.Rejections.record(ctx, requests[i], lease.Code(failure.GetReason()))
		}
	}
}

// Rejections implements leasepb.ClusterServiceServer. The peer port has those of this node only.
func (s *clusterServer) Rejections(ctx context.Context, req *leasepb.RejectionsRequest) (*leasepb.RejectionsResponse, error) {
	prefix := string(req.GetPrefix())
	if err := lease.ValidatePrefix(prefix); err != nil {
		return nil, err
	}
	limit, err := lease.PageSize(int(req.GetPageSize()))
	if err != nil {
		return nil, err
	}
	response := &leasepb.RejectionsResponse{}
	if s.mode == forwarding {
		response = s.node.collectRejections(ctx, req)
	}
	all := response.GetRejections()
	for _, e := range s.node.Rejections.latest(prefix, limit) {
		all = append(all, &leasepb.RejectedCall{
			Op: e.op.String(), Key: []byte(e.key), Owner: []byte(e.owner), Reason: string(e.reason),
			Count: e.count, Node: s.node.ID, WallTimeMs: e.latest.UnixMilli(),
		})
	}
	slices.SortStableFunc(all, func(a, b *leasepb.RejectedCall) int { return cmp.Compare(b.GetWallTimeMs(), a.GetWallTimeMs()) })
	response.Rejections = all[:min(len(all), limit)]
	return response, nil
}

// collectRejections returns the rejections of the other members, and who has not answered in time.
func (n Node) collectRejections(ctx context.Context, req *leasepb.RejectionsRequest) *leasepb.RejectionsResponse {
	ctx, cancel := context.WithTimeout(ctx, n.condition().peerTimeout())
	defer cancel()
	others := slices.DeleteFunc(slices.Clone(n.Backend().Members()), func(m Member) bool { return m.ID == n.ID })
	results := make([]*leasepb.RejectionsResponse, len(others))
	var asked sync.WaitGroup
	for i, m := range others {
		asked.Go(func() {
			if conn, err := n.Peers.Conn(m.ID); err == nil {
				results[i], _ = leasepb.NewClusterServiceClient(conn).Rejections(ctx, req) // nil counts as missing
			}
		})
	}
	asked.Wait()
	all := &leasepb.RejectionsResponse{}
	for i, result := range results {
		if result == nil {
			all.Missing = append(all.Missing, others[i].ID)
		}
		all.Rejections = append(all.Rejections, result.GetRejections()...)
	}
	return all
}
