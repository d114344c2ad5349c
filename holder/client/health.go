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

// Health is the health of one node; see [Client.Health].
type Health struct {
	// Serving reports that the node is the leader, or knows the leader and forwards requests to it.
	Serving bool
	// Ready reports that the node is serving, can store entries and is not lagging.
	Ready bool
	// Problem is a human-readable reason why the node is not ready. It may be empty.
	Problem string
}

// Health returns the health of the first node that responds. It does not require a leader, and
// implies nothing about other nodes.
func (c *Client) Health(ctx context.Context) (Health, error) {
	health, err := readAny(ctx, c.conns, fetchHealth)
	if err != nil {
		return Health{}, fmt.Errorf("health: %w", err)
	}
	return health, nil
}

func fetchHealth(ctx context.Context, conn grpc.ClientConnInterface) (Health, error) {
	var trailer metadata.MD
	all, err := healthpb.NewHealthClient(conn).List(ctx, &healthpb.HealthListRequest{}, grpc.Trailer(&trailer))
	if err != nil {
		return Health{}, err
	}
	serving := func(service string) bool {
		return all.GetStatuses()[service].GetStatus() == healthpb.HealthCheckResponse_SERVING
	}
	const wholeServer = "" // the service name for a server's overall health in gRPC
	problem := strings.Join(trailer[wire.NotReadyTrailer], "; ")
	return Health{
		Serving: serving(leasepb.LeaseService_ServiceDesc.ServiceName),
		Ready:   serving(wholeServer) && problem == "",
		Problem: problem,
	}, nil
}
