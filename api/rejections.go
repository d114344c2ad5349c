package api

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// recordBatch records the rejections in a batch. For a forwarded batch, the forwarding node does
// that.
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

// Rejections implements leasepb.ClusterServiceServer. On the peer port it returns only this node's.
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

// collectRejections returns the other members' rejections, and the members that did not respond in
// time.
func (n Config) collectRejections(ctx context.Context, req *leasepb.RejectionsRequest) *leasepb.RejectionsResponse {
	ctx, cancel := context.WithTimeout(ctx, n.condition().peerTimeout())
	defer cancel()
	others := slices.DeleteFunc(slices.Clone(n.Backend().Members()), func(m Member) bool { return m.ID == n.ID })
	results := make([]*leasepb.RejectionsResponse, len(others))
	var wg sync.WaitGroup
	for i, m := range others {
		wg.Go(func() {
			if conn, err := n.Peers.Conn(m.ID); err == nil {
				results[i], _ = leasepb.NewClusterServiceClient(conn).Rejections(ctx, req) // nil counts as missing
			}
		})
	}
	wg.Wait()
	all := &leasepb.RejectionsResponse{}
	for i, result := range results {
		if result == nil {
			all.Missing = append(all.Missing, others[i].ID)
		}
		all.Rejections = append(all.Rejections, result.GetRejections()...)
	}
	return all
}
