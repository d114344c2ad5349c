package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// clusterGuard rejects requests for other clusters, and adds the cluster ID to responses. It runs
// before authorization: a client skips a foreign node, but would give up after UNAUTHENTICATED.
type clusterGuard struct{ node Config }

// expectedClusterKey is the context key of the cluster ID of a call on a call stream.
type expectedClusterKey struct{}

func (g clusterGuard) id() string { return g.node.Backend().ClusterID() }

// check returns a status error if the client expects another cluster than this node's.
func (g clusterGuard) check(ctx context.Context, method string) error {
	expected, ok := ctx.Value(expectedClusterKey{}).(string)
	if !ok {
		expected = wire.ReceivedClusterID(ctx)
	}

	backend := g.node.Backend()
	actual := backend.ClusterID()
	if expected == "" || expected == actual {
		return nil
	}

	if err := lease.ValidateClusterID(expected); err != nil {
		return statusWithoutLeader(err)
	}
	if actual != "" {
		return statusWithoutLeader(&lease.WrongClusterError{
			Expected:  expected,
			Actual:    actual,
			Successor: backend.RestoredFrom(expected),
		})
	}

	// This node has no cluster yet, and could join any cluster before the handler runs. So it serves
	// only status, health and reflection.
	if method == leasepb.ClusterService_Status_FullMethodName || !strings.HasPrefix(method, ourServices) {
		return nil
	}
	return statusWithoutLeader(fmt.Errorf("%w: %w", g.node.noLeaderReason(), lease.ErrUnavailable))
}

// statusWithoutLeader converts err for a client of another cluster, which has no use for our leader.
func statusWithoutLeader(err error) error {
	return wire.StatusOf(err, Leader{}).Err()
}

func (g clusterGuard) unary(
	ctx context.Context,
	req any,
	info *grpc.UnaryServerInfo,
	handle grpc.UnaryHandler,
) (any, error) {
	if err := g.check(ctx, info.FullMethod); err != nil {
		return nil, err
	}
	return handle(ctx, req)
}

// identify sets the response header of a unary call. It reads the ID last, because the node may
// join its cluster during the call.
func (g clusterGuard) identify(
	ctx context.Context,
	req any,
	_ *grpc.UnaryServerInfo,
	handle grpc.UnaryHandler,
) (any, error) {
	response, err := handle(ctx, req)
	_ = grpc.SetHeader(ctx, g.header()) // fails only if the client is gone
	return response, err
}

func (g clusterGuard) stream(
	service any,
	stream grpc.ServerStream,
	info *grpc.StreamServerInfo,
	handle grpc.StreamHandler,
) error {
	_ = stream.SetHeader(g.header()) // fails only if the client is gone
	if err := g.check(stream.Context(), info.FullMethod); err != nil {
		return err
	}
	return handle(service, stream)
}

func (g clusterGuard) header() metadata.MD {
	if id := g.id(); id != "" {
		return metadata.MD{wire.ClusterHeader: {id}}
	}
	return nil
}

// confirmedLeader returns the leader for a response that a quorum confirmed after the request
// arrived. Only then is the applied index at least as high as any that was reported before, which
// clients rely on to detect a rollback.
func (s *leaseServer) confirmedLeader() *leasepb.Leader {
	backend := s.node.Backend()
	leader := s.leader()
	index := backend.AppliedIndex()
	if leader != nil && backend.IsLeader() { // a deposed leader may have applied more than its successor
		leader.AppliedIndex = &index
	}
	return leader
}

// readLeader returns the leader for the response to a read.
func (s *leaseServer) readLeader(consistency lease.Consistency) *leasepb.Leader {
	if consistency == lease.Stale {
		return s.leader()
	}
	return s.confirmedLeader()
}

// batchLeader returns the leader for the response to a batch. The response counts as confirmed by a
// quorum only if at least one of its mutations has succeeded.
func (s *leaseServer) batchLeader(outcomes []lease.Outcome) *leasepb.Leader {
	if slices.ContainsFunc(outcomes, func(o lease.Outcome) bool { return o.Err == nil }) {
		return s.confirmedLeader()
	}
	return s.leader()
}
