package web

import (
	"context"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/server/webpb"
)

// webService implements each HTTP method with one leasepb call.
type webService struct {
	webpb.UnimplementedWebServiceServer
	leases  leasepb.LeaseServiceClient
	cluster leasepb.ClusterServiceClient
}

func newService(c Calls) *webService {
	return &webService{leases: leasepb.NewLeaseServiceClient(c), cluster: leasepb.NewClusterServiceClient(c)}
}

func (s *webService) Acquire(ctx context.Context, r *webpb.AcquireRequest) (*webpb.Result, error) {
	return resultToWeb(s.leases.Acquire(ctx, &leasepb.AcquireRequest{
		Key: []byte(r.GetKey()), Owner: []byte(r.GetOwner()), TtlMs: int64(r.GetTtlMs()), RequestId: []byte(r.GetRequestId()),
		Attributes: attributesFromWeb(r.GetAttributes()), WaitMs: int64(r.GetWaitMs()), WaitedMs: int64(r.GetWaitedMs()),
	}))
}

func (s *webService) Renew(ctx context.Context, r *webpb.RenewRequest) (*webpb.Result, error) {
	return resultToWeb(s.leases.Renew(ctx, renewal(r)))
}

func renewal(r *webpb.RenewRequest) *leasepb.RenewRequest {
	return &leasepb.RenewRequest{Key: []byte(r.GetKey()), Owner: []byte(r.GetOwner()), Epoch: r.GetEpoch(), TtlMs: int64(r.GetTtlMs()), Session: r.GetSession()}
}

func (s *webService) BatchRenew(ctx context.Context, r *webpb.BatchRenewRequest) (*webpb.BatchResponse, error) {
	batch := &leasepb.BatchRenewRequest{}
	for _, one := range r.GetRenewals() {
		batch.Renewals = append(batch.Renewals, renewal(one))
	}
	return batchToWeb(s.leases.BatchRenew(ctx, batch))
}

func (s *webService) Release(ctx context.Context, r *webpb.ReleaseRequest) (*webpb.Result, error) {
	return resultToWeb(s.leases.Release(ctx, release(r)))
}

func release(r *webpb.ReleaseRequest) *leasepb.ReleaseRequest {
	return &leasepb.ReleaseRequest{Key: []byte(r.GetKey()), Owner: []byte(r.GetOwner()), Epoch: r.GetEpoch(), To: []byte(r.GetTo()), KeepMs: int64(r.GetKeepMs()), Session: r.GetSession()}
}

func (s *webService) BatchRelease(ctx context.Context, r *webpb.BatchReleaseRequest) (*webpb.BatchResponse, error) {
	batch := &leasepb.BatchReleaseRequest{}
	for _, one := range r.GetReleases() {
		batch.Releases = append(batch.Releases, release(one))
	}
	return batchToWeb(s.leases.BatchRelease(ctx, batch))
}

func (s *webService) Forget(ctx context.Context, r *webpb.ForgetRequest) (*webpb.Result, error) {
	return resultToWeb(s.leases.Forget(ctx, &leasepb.ForgetRequest{Key: []byte(r.GetKey()), Owner: []byte(r.GetOwner()), Epoch: r.GetEpoch()}))
}

func (s *webService) Evict(ctx context.Context, r *webpb.EvictRequest) (*webpb.Result, error) {
	return resultToWeb(s.leases.Evict(ctx, &leasepb.EvictRequest{Key: []byte(r.GetKey()), Epoch: r.GetEpoch(), Now: r.GetNow(), By: []byte(r.GetBy())}))
}

func (s *webService) Retire(ctx context.Context, r *webpb.RetireRequest) (*webpb.BatchResponse, error) {
	batch := &leasepb.RetireRequest{WithFloor: r.GetWithFloor(), By: []byte(r.GetBy())}
	for _, key := range r.GetKeys() {
		batch.Keys = append(batch.Keys, []byte(key))
	}
	return batchToWeb(s.leases.Retire(ctx, batch))
}

func (s *webService) GetLease(ctx context.Context, r *webpb.GetLeaseRequest) (*webpb.Result, error) {
	return resultToWeb(s.leases.Get(ctx, &leasepb.GetRequest{Key: []byte(r.GetKey()), Consistency: consistencyOf(r.GetStale())}))
}

func (s *webService) ListLeases(ctx context.Context, r *webpb.ListLeasesRequest) (*webpb.ListLeasesResponse, error) {
	page, err := s.leases.List(ctx, &leasepb.ListRequest{
		Prefix: []byte(r.GetPrefix()), HeldOnly: r.GetHeldOnly(), Consistency: consistencyOf(r.GetStale()), PageSize: r.GetPageSize(), PageToken: r.GetPageToken(),
	})
	if err != nil {
		return nil, err
	}
	response := &webpb.ListLeasesResponse{NowMs: float64(page.GetNowMs()), NextPageToken: page.GetNextPageToken(), Leader: leaderToWeb(page.GetLeader())}
	for _, l := range page.GetLeases() {
		response.Leases = append(response.Leases, leaseToWeb(l.GetRecord(), l.GetRemainingMs()))
	}
	return response, nil
}

func (s *webService) History(ctx context.Context, r *webpb.HistoryRequest) (*webpb.HistoryResponse, error) {
	page, err := s.leases.History(ctx, &leasepb.HistoryRequest{
		Key: []byte(r.GetKey()), Prefix: []byte(r.GetPrefix()), FromIndex: r.GetFromIndex(),
		Consistency: consistencyOf(r.GetStale()), PageSize: r.GetPageSize(), PageToken: r.GetPageToken(),
	})
	if err != nil {
		return nil, err
	}
	response := &webpb.HistoryResponse{NextPageToken: page.GetNextPageToken(), Leader: leaderToWeb(page.GetLeader())}
	for _, e := range page.GetEntries() {
		response.Entries = append(response.Entries, &webpb.HistoryEntry{
			Index: e.GetIndex(), Op: e.GetOp(), Key: string(e.GetKey()), Owner: string(e.GetOwner()), Epoch: e.GetEpoch(),
			AtMs: float64(e.GetAtMs()), WallTime: wallTime(e.GetWallTimeMs()), By: string(e.GetBy()), Session: e.GetSession(),
		})
	}
	return response, nil
}

func (s *webService) Waiters(ctx context.Context, r *webpb.WaitersRequest) (*webpb.WaitersResponse, error) {
	page, err := s.leases.Waiters(ctx, &leasepb.WaitersRequest{Key: []byte(r.GetKey()), Skip: r.GetSkip(), PageSize: r.GetPageSize()})
	if err != nil {
		return nil, err
	}
	response := &webpb.WaitersResponse{Total: page.GetTotal(), Leader: leaderToWeb(page.GetLeader())}
	for _, w := range page.GetWaiters() {
		response.Waiters = append(response.Waiters, &webpb.Waiter{Position: w.GetPosition(), Owner: string(w.GetOwner()), WaitedMs: durationToWeb(w.GetWaitedMs()), Absent: w.GetAbsent()})
	}
	return response, nil
}
