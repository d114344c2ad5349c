package api

import (
	"context"
	"fmt"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file has the handlers that create the cluster, and that change its members and settings.

// clusterCall is a ClusterService request that needs the leader.
type clusterCall[Request, Response any] struct {
	// operation names the call in errors.
	operation fmt.Stringer
	request   Request
	// local() serves the request on this node, and remote() is the gRPC method that forwards it.
	local  func(ctx context.Context) (Response, error)
	remote func(leasepb.ClusterServiceClient, context.Context, Request, ...grpc.CallOption) (Response, error)
}

// routeToLeader serves c if this node is the leader, and forwards it otherwise. A forwarded call gets a slightly
// earlier deadline ([reserveReplyTime]), so that this node can still explain a timeout to the client.
func routeToLeader[Request, Response any](
	ctx context.Context,
	s *clusterServer,
	c clusterCall[Request, Response],
) (Response, error) {
	var none Response
	leader := s.node.Backend().Leader()
	switch {
	case s.node.Backend().IsLeader():
		response, err := c.local(ctx)
		if err != nil {
			return none, annotate(c.operation, wire.Mutates, err)
		}
		return response, nil
	case leader.ID == "":
		return none, fmt.Errorf("%s: %w: %w", c.operation, s.node.noLeaderReason(), lease.ErrUnavailable)
	// There is nowhere to forward the call if it was already forwarded (localOnly), or if this node has just
	// been elected, and cannot serve until it has committed its first entry.
	case s.mode == localOnly || leader.ID == s.node.ID:
		return none, fmt.Errorf("%s: node %q is not the leader: %w", c.operation, s.node.ID, lease.ErrUnavailable)
	}

	conn, err := s.node.Peers.Conn(leader.ID)
	if err != nil {
		return none, fmt.Errorf("%s: node %q cannot reach the leader %q: %w (%w)",
			c.operation, s.node.ID, leader.ID, lease.ErrUnavailable, err)
	}

	ctx, cancel := reserveReplyTime(ctx)
	defer cancel()
	response, err := c.remote(leasepb.NewClusterServiceClient(conn), ctx, c.request)
	// A rejection by the leader is returned unchanged. Any other error means that no response has arrived.
	if err != nil && !wire.IsServerStatus(err) {
		err = fmt.Errorf("%s: node %q forwarded it to the leader %q: %w",
			c.operation, s.node.ID, leader.ID, wire.FromCall(err, wire.Mutates))
	}
	return response, err
}

func (s *clusterServer) leader() *leasepb.Leader {
	return wire.LeaderToProto(s.node.Backend().Leader())
}

// Init implements leasepb.ClusterServiceServer. It is not forwarded, because a cluster has no leader before it
// is created.
func (s *clusterServer) Init(ctx context.Context, req *leasepb.InitRequest) (*leasepb.InitResponse, error) {
	ctx, cancel := reserveReplyTime(ctx)
	defer cancel()
	result, err := s.node.Init(ctx, lease.InitRequest{
		EpochFloor:   req.GetEpochFloor(),
		AwaitRestore: req.GetAwaitRestore(),
		DryRun:       req.GetDryRun(),
		ExpectedID:   req.GetExpectedId(),

		AnyExistingFloor: req.GetAnyExistingFloor(),
	})
	if err != nil {
		return nil, annotate(clusterOperation("init"), wire.Mutates, err)
	}
	return &leasepb.InitResponse{Id: result.ClusterID, Existed: result.Existed, EpochFloor: &result.EpochFloor}, nil
}

// ChangeMember implements leasepb.ClusterServiceServer.
func (s *clusterServer) ChangeMember(
	ctx context.Context,
	req *leasepb.ChangeMemberRequest,
) (*leasepb.ChangeMemberResponse, error) {
	change, err := wire.MemberChangeFromProto(req)
	if err != nil {
		return nil, err
	}
	return routeToLeader(ctx, s, clusterCall[*leasepb.ChangeMemberRequest, *leasepb.ChangeMemberResponse]{
		operation: change,
		request:   req,
		remote:    leasepb.ClusterServiceClient.ChangeMember,
		local: func(ctx context.Context) (*leasepb.ChangeMemberResponse, error) {
			err := s.node.Backend().ChangeMember(ctx, change)
			return &leasepb.ChangeMemberResponse{Leader: s.leader()}, err
		},
	})
}

// GetSettings implements leasepb.ClusterServiceServer.
func (s *clusterServer) GetSettings(
	ctx context.Context,
	req *leasepb.GetSettingsRequest,
) (*leasepb.SettingsResponse, error) {
	return routeToLeader(ctx, s, clusterCall[*leasepb.GetSettingsRequest, *leasepb.SettingsResponse]{
		operation: clusterOperation("get settings"),
		request:   req,
		remote:    leasepb.ClusterServiceClient.GetSettings,
		local: func(ctx context.Context) (*leasepb.SettingsResponse, error) {
			if err := s.node.Backend().ConfirmLeadership(ctx); err != nil {
				return nil, err
			}
			return &leasepb.SettingsResponse{Settings: s.node.Backend().Settings(), Leader: s.leader()}, nil
		},
	})
}

// ChangeSettings implements leasepb.ClusterServiceServer.
func (s *clusterServer) ChangeSettings(
	ctx context.Context,
	req *leasepb.ChangeSettingsRequest,
) (*leasepb.SettingsResponse, error) {
	return routeToLeader(ctx, s, clusterCall[*leasepb.ChangeSettingsRequest, *leasepb.SettingsResponse]{
		operation: clusterOperation("change settings"),
		request:   req,
		remote:    leasepb.ClusterServiceClient.ChangeSettings,
		local: func(ctx context.Context) (*leasepb.SettingsResponse, error) {
			settings, err := s.node.Backend().ChangeSettings(ctx, req.GetSettings())
			return &leasepb.SettingsResponse{Settings: settings, Leader: s.leader()}, err
		},
	})
}
