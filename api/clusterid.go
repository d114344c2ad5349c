package api

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"google.golang.org/grpc"
	"google.golang.org/grpc/metadata"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file lets clients notice two operational mistakes:
//
//   - An address leads to another cluster. Each cluster has a unique ID, and a client sends the ID that it
//     expects.
//   - The cluster was rolled back to an older copy of its data. Responses carry the leader's applied log index,
//     and a client checks that this index never decreases.

// clusterGuard has the interceptors that reject requests for other clusters, and add the cluster ID to
// responses.
//
// Its rejection takes precedence over a failed authentication. Another cluster probably does not accept the
// client's credentials, and UNAUTHENTICATED would make the client give up, while WRONG_CLUSTER makes it try its
// next address.
type clusterGuard struct{ node Config }

// expectedClusterKey is the context key of the ID that a call on a call stream expects. Other calls send it in
// a header.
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

	if err := protocol.ValidateClusterID(expected); err != nil {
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

// identify is an interceptor that puts the cluster ID in the response header of a unary call. It reads the ID
// after the handler, because the node may join its cluster during the call.
func (g clusterGuard) identify(
	ctx context.Context,
	req any,
	_ *grpc.UnaryServerInfo,
	handle grpc.UnaryHandler,
) (any, error) {
	response, err := handle(ctx, req)
	_ = grpc.SetHeader(ctx, g.header()) // fails only if the client is gone, or after callstream.RelayPark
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

// confirmedLeader returns the Leader field of a response, including the applied index.
//
// Use it only if a quorum has confirmed this node's leadership since the request arrived, by a commit or for a
// linearizable read. Otherwise a newer leader may already have reported index 120 while this node is at 100,
// and the client would take that for a rollback. Unconfirmed responses use [leaseServer.leader], which omits
// the index.
func (s *leaseServer) confirmedLeader() *leasepb.Leader {
	backend := s.node.Backend()
	leader := s.leader()
	index := backend.AppliedIndex()
	// A node that was deposed meanwhile omits the index too. It may have applied more than its successor has so
	// far, whose next response would then look like a rollback.
	if leader != nil && backend.IsLeader() {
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
func (s *leaseServer) batchLeader(outcomes []protocol.Outcome) *leasepb.Leader {
	if slices.ContainsFunc(outcomes, func(o protocol.Outcome) bool { return o.Err == nil }) {
		return s.confirmedLeader()
	}
	return s.leader()
}
