package client

import (
	"context"
	"fmt"
	"strings"

	"google.golang.org/grpc"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// Health is how one node is: see [Client.Health].
type Health struct {
	// Serving says that the node leads, or knows the leader and forwards requests to it.
	Serving bool
	// Ready says that the node serves, can store entries, and keeps up with the cluster.
	Ready bool
	// Problem says why the node is not ready, for people to read. It may be empty.
	Problem string
}

// Health asks a node how it is: of several endpoints the first that answers. An answer means
// that the node is up, and needs no leader. It says nothing about the other nodes.
func (c *Client) Health(ctx context.Context) (Health, error) {
	health, err := readAny(ctx, c.conns, askHealth)
	if err != nil {
		return Health{}, fmt.Errorf("health: %w", err)
	}
	return health, nil
}

func askHealth(ctx context.Context, conn grpc.ClientConnInterface) (Health, error) {
	var trailer metadata.MD
	all, err := healthpb.NewHealthClient(conn).List(ctx, &healthpb.HealthListRequest{}, grpc.Trailer(&trailer))
	if err != nil {
		return Health{}, err
	}
	serving := func(service string) bool {
		return all.GetStatuses()[service].GetStatus() == healthpb.HealthCheckResponse_SERVING
	}
	problem := strings.Join(trailer[wire.NotReadyTrailer], "; ")
	return Health{Serving: serving(leasepb.LeaseService_ServiceDesc.ServiceName), Ready: serving("") && problem == "", Problem: problem}, nil
}
