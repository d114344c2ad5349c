package callstream

import (
	"context"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/internal/rpc/wire"
)

// ClusterOption is a call option that exchanges cluster IDs with the server, whether the call is
// unary or on a call stream. The connection needs [DialOptions].
type ClusterOption struct {
	grpc.EmptyCallOption
	// Expected is sent unless it is empty. The call sets Actual to the ID in the response, if any.
	Expected, Actual string
}

// clusterOption returns the [ClusterOption] among options, or nil.
func clusterOption(options []grpc.CallOption) *ClusterOption {
	for _, option := range options {
		if cluster, ok := option.(*ClusterOption); ok {
			return cluster
		}
	}
	return nil
}

// exchangeClusterID is a client interceptor that implements [ClusterOption] for unary calls.
func exchangeClusterID(
	ctx context.Context,
	method string,
	req, reply any,
	conn *grpc.ClientConn,
	invoke grpc.UnaryInvoker,
	opts ...grpc.CallOption,
) error {
	cluster := clusterOption(opts)
	if cluster == nil {
		return invoke(ctx, method, req, reply, conn, opts...)
	}
	var header metadata.MD
	ctx = wire.WithClusterID(ctx, cluster.Expected)
	opts = append(opts, grpc.Header(&header))
	err := invoke(ctx, method, req, reply, conn, opts...)
	cluster.Actual = wire.ClusterIDOf(header)
	return err
}
