package client

import (
	"context"
	"fmt"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	"github.com/leasenode/leasenode/api/leasepb"
)

// Health is how one node is: see [Client.Health].
type Health struct {
	// Serves says that the node leads, or knows the leader and forwards requests to it.
	Serves bool
	// Ready says that the node serves, and has applied since its start what the cluster had
	// committed.
	Ready bool
}

// Health asks a node how it is: of several endpoints the first that answers. An answer means
// that the node is up, and needs no leader. It says nothing about the other nodes.
func (c *Client) Health(ctx context.Context) (Health, error) {
	all, err := readAny(ctx, c.conns, func(ctx context.Context, conn grpc.ClientConnInterface) (*healthpb.HealthListResponse, error) {
		return healthpb.NewHealthClient(conn).List(ctx, &healthpb.HealthListRequest{})
	})
	if err != nil {
		return Health{}, fmt.Errorf("health: %w", err)
	}
	serving := func(service string) bool {
		return all.GetStatuses()[service].GetStatus() == healthpb.HealthCheckResponse_SERVING
	}
	return Health{Serves: serving(leasepb.LeaseService_ServiceDesc.ServiceName), Ready: serving("")}, nil
}
