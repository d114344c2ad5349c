package api

import (
	"context"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/lease"
)

// The first interceptor calls its handler twice. The second attempt must be denied too, instead of reaching the
// method.
func TestChainSkipsNoStageOnRetry(t *testing.T) {
	retry := func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		_, _ = handle(ctx, req)
		return handle(ctx, req)
	}
	deny := func(context.Context, any, *grpc.UnaryServerInfo, grpc.UnaryHandler) (any, error) {
		return nil, lease.ErrUnauthenticated
	}
	_, err := chainUnary(retry, nil, deny)(t.Context(), nil, nil, func(context.Context, any) (any, error) { return "served", nil })
	require.ErrorIs(t, err, lease.ErrUnauthenticated)
}
