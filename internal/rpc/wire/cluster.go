package wire

import (
	"context"

	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
)

const (
	// ClusterHeader has the expected cluster ID in a request, and the node's in a response.
	ClusterHeader = "leasenode-cluster-id"
	// NotReadyTrailer says why the node is not ready, in a response to grpc.health.v1.Health/List.
	NotReadyTrailer = "leasenode-not-ready"
	// IndexHeader has the [AppliedIndex] of an HTTP response.
	IndexHeader = "leasenode-index"
)

// WithClusterID returns ctx for calls that expect the cluster id; ctx itself if id is empty.
func WithClusterID(ctx context.Context, id string) context.Context {
	if id == "" {
		return ctx
	}
	return metadata.AppendToOutgoingContext(ctx, ClusterHeader, id)
}

// ReceivedClusterID returns the cluster ID in the request headers of ctx, or "".
func ReceivedClusterID(ctx context.Context) string {
	return last(metadata.ValueFromIncomingContext(ctx, ClusterHeader))
}

// ClusterIDOf returns the cluster ID in response headers, or "".
func ClusterIDOf(header metadata.MD) string { return last(header[ClusterHeader]) }

// AppliedIndex returns the leader's applied index in a response, or 0 if it has none.
func AppliedIndex(response any) uint64 {
	if r, ok := response.(interface{ GetLeader() *leasepb.Leader }); ok {
		return r.GetLeader().GetAppliedIndex()
	}
	return 0
}
