package api

import (
	"cmp"
	"context"
	"slices"
	"sync"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/lease"
)

// recordBatch keeps the refusals among the results of a batch, unless another node has forwarded
// it: that node keeps them.
func recordBatch[R holdingRequest](ctx context.Context, s *leaseServer, requests []R, results []*leasepb.MutationResult) {
	if s.mode == localOnly {
		return
	}
	for i, result := range results {
		if failure := result.GetFailure(); failure != nil {
			s.node.Refusals.record(ctx, requests[i], lease.Code(failure.GetReason()))
		}
	}
}

// Refusals implements leasepb.ClusterServiceServer. The peer port has those of this node only.
func (s *clusterServer) Refusals(ctx context.Context, req *leasepb.RefusalsRequest) (*leasepb.RefusalsResponse, error) {
	prefix := string(req.GetPrefix())
	if err := lease.ValidatePrefix(prefix); err != nil {
		return nil, err
	}
	limit, err := lease.PageSize(int(req.GetPageSize()))
	if err != nil {
		return nil, err
	}
	response := &leasepb.RefusalsResponse{}
	if s.mode == forwarding {
		response = s.node.collectRefusals(ctx, req)
	}
	all := response.GetRefusals()
	for _, e := range s.node.Refusals.latest(prefix, limit) {
		all = append(all, &leasepb.RefusedCall{
			Op: e.op.String(), Key: []byte(e.key), Owner: []byte(e.owner), Reason: string(e.reason),
			Count: e.count, Node: s.node.ID, WallTimeMs: e.latest.UnixMilli(),
		})
	}
	slices.SortStableFunc(all, func(a, b *leasepb.RefusedCall) int { return cmp.Compare(b.GetWallTimeMs(), a.GetWallTimeMs()) })
	response.Refusals = all[:min(len(all), limit)]
	return response, nil
}

// collectRefusals returns the refusals of the other members, and who has not answered in time.
func (n Node) collectRefusals(ctx context.Context, req *leasepb.RefusalsRequest) *leasepb.RefusalsResponse {
	ctx, cancel := context.WithTimeout(ctx, n.condition().peerTimeout())
	defer cancel()
	others := slices.DeleteFunc(slices.Clone(n.Backend().Members()), func(m Member) bool { return m.ID == n.ID })
	answers := make([]*leasepb.RefusalsResponse, len(others))
	var asked sync.WaitGroup
	for i, m := range others {
		asked.Go(func() {
			if conn, err := n.Peers.Conn(m.ID); err == nil {
				answers[i], _ = leasepb.NewClusterServiceClient(conn).Refusals(ctx, req) // nil counts as missing
			}
		})
	}
	asked.Wait()
	all := &leasepb.RefusalsResponse{}
	for i, answer := range answers {
		if answer == nil {
			all.Missing = append(all.Missing, others[i].ID)
		}
		all.Refusals = append(all.Refusals, answer.GetRefusals()...)
	}
	return all
}
