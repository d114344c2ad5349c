package web

import (
	"context"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/webpb"
	"github.com/leasenode/leasenode/lease"
)

func (s *webService) Status(ctx context.Context, _ *webpb.StatusRequest) (*webpb.StatusResponse, error) {
	status, err := s.cluster.Status(ctx, &leasepb.StatusRequest{})
	if err != nil {
		return nil, err
	}
	response := &webpb.StatusResponse{
		ClusterId: status.GetClusterId(), Leader: status.GetLeader(), Term: status.GetTerm(), DigestIndex: status.GetDigestIndex(), Digests: status.GetDigests(),
		NowMs: float64(status.GetNowMs()), Keys: float64(status.GetKeys()), MaxKeys: float64(status.GetMaxKeys()), MissingPeers: status.GetMissingPeers(), Mismatches: status.GetMismatches(),
		Sessions: float64(status.GetSessions()), EntryVersion: status.GetEntryVersion(), TestClock: status.GetTestClock(),
		Restoring: status.GetRestoring(), HoldOffMs: float64(status.GetHoldOffMs()),
		CommitLatencyMs: float64(status.GetCommitLatencyMs()), SafeTtlMs: float64(status.GetSafeTtlMs()), Slow: status.GetSlow(),
	}
	for _, m := range status.GetMembers() {
		response.Members = append(response.Members, &webpb.Member{
			Id: m.GetId(), PeerAddr: m.GetPeerAddr(), ApiAddr: m.GetApiAddr(), Role: m.GetRole(), Healthy: m.GetHealthy(), AppliedIndex: m.GetAppliedIndex(), Policy: m.GetPolicy(), Version: m.GetVersion(),
			Unauthenticated: m.GetUnauthenticated(),
			Problem:         m.GetProblem(),
		})
	}
	for _, p := range status.GetPending() {
		response.Pending = append(response.Pending, &webpb.PendingNode{Id: p.GetId(), PeerAddr: p.GetPeerAddr(), ApiAddr: p.GetApiAddr()})
	}
	return response, nil
}

func (s *webService) GetSettings(ctx context.Context, _ *webpb.GetSettingsRequest) (*webpb.SettingsResponse, error) {
	return settingsToWeb(s.cluster.GetSettings(ctx, &leasepb.GetSettingsRequest{}))
}

func (s *webService) ChangeSettings(ctx context.Context, r *webpb.ChangeSettingsRequest) (*webpb.SettingsResponse, error) {
	return settingsToWeb(s.cluster.ChangeSettings(ctx, &leasepb.ChangeSettingsRequest{Settings: r.GetSettings()}))
}

func settingsToWeb(response *leasepb.SettingsResponse, err error) (*webpb.SettingsResponse, error) {
	if err != nil {
		return nil, err
	}
	return &webpb.SettingsResponse{Settings: response.GetSettings(), Leader: leaderToWeb(response.GetLeader())}, nil
}

func (s *webService) ChangeMember(ctx context.Context, r *webpb.ChangeMemberRequest) (*webpb.ChangeMemberResponse, error) {
	response, err := s.cluster.ChangeMember(ctx, wire.MemberChangeToProto(lease.MemberChange{Action: lease.MemberAction(r.GetAction()), ID: r.GetId()}))
	if err != nil {
		return nil, err
	}
	return &webpb.ChangeMemberResponse{Leader: leaderToWeb(response.GetLeader())}, nil
}

func (s *webService) Init(ctx context.Context, r *webpb.InitRequest) (*webpb.InitResponse, error) {
	response, err := s.cluster.Init(ctx, &leasepb.InitRequest{EpochFloor: r.GetEpochFloor(), AwaitRestore: r.GetAwaitRestore(), DryRun: r.GetDryRun(), ExpectedId: r.GetExpectedId()})
	if err != nil {
		return nil, err
	}
	return &webpb.InitResponse{Id: response.GetId(), Existed: response.GetExisted()}, nil
}
