package api

import (
	"context"
	"errors"
	"fmt"

	"github.com/prometheus/client_golang/prometheus"
	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	"github.com/leasenode/leasenode/api/internal/watch"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/base/flow"
	"github.com/leasenode/leasenode/internal/rpc/peerpb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// Watch implements leasepb.LeaseServiceServer. A watch streams the changes of some keys. Any node serves it on
// its API port, from its own event log. This handler applies the client's quota, memory limit and permissions,
// and leaves the rest to package watch.
func (s *leaseServer) Watch(req *leasepb.WatchRequest, stream grpc.ServerStreamingServer[leasepb.WatchResponse]) error {
	s.node.Backend().CountRequest(stream.Context())
	r, err := wire.WatchFromProto(req)
	if err != nil {
		return err
	}

	conn := connOf(stream.Context())
	if s.watches == nil || conn == nil {
		return fmt.Errorf("watch: node %q does not serve watches on this port: %w", s.node.ID, lease.ErrUnavailable)
	}

	// Until the cluster has been created, tell the client what the node is waiting for, such as "leasenode init".
	whyNoLeader := s.node.noLeaderReason()
	awaitsInit := s.node.Backend().EventLog() == nil && errors.Is(whyNoLeader, wire.ErrUninitialized)
	if awaitsInit {
		return fmt.Errorf("watch: %w: %w", whyNoLeader, lease.ErrUnavailable)
	}

	// Until the watch ends, it counts against the client's quota of watches, and against the node's memory for calls.
	releaseQuota, err := s.quotas.watch(stream.Context())
	if err != nil {
		return err
	}
	defer releaseQuota()

	releaseMemory, err := s.node.Calls.ReserveWatch(stream.Context(), proto.Size(req))
	if err != nil {
		return err
	}
	defer releaseMemory()

	// permitted is stream, except that it is also canceled if the client loses the permission to read the keys.
	return s.authorizer.watch(r, stream, func(permitted grpc.ServerStreamingServer[leasepb.WatchResponse]) error {
		return s.watches.Watch(r, permitted, s.watchCaller(permitted.Context(), conn))
	})
}

// watchCaller returns the limits of the client whose watch runs in streamCtx. A client can have only a few watch
// messages and pages of listings built at once. Each takes a "slot".
func (s *leaseServer) watchCaller(streamCtx context.Context, conn *clientConn) watch.Caller {
	return watch.Caller{
		Conn: conn.Conn,
		AcquireSlot: func(ctx context.Context) (func(), error) {
			return s.limiters.AcquirePage(ctx, flow.Of(streamCtx))
		},
	}
}

// watchConfig returns what package watch needs from this node.
func (n Config) watchConfig(throttled prometheus.Gauge) watch.Config {
	return watch.Config{
		ID:          n.ID,
		Backend:     func() watch.Backend { return n.Backend() },
		Serving:     n.Serving,
		Stalled:     n.isStalled,
		LeaderIndex: n.leaderIndex,
		Throttled:   throttled,
	}
}

// leaderIndex returns an applied index that covers every change acknowledged before the call. A watch or a
// backup waits until this node has reached that index, so that it does not start from an outdated state. The
// index comes from the leader, which first confirms its leadership with a quorum.
func (n Config) leaderIndex(ctx context.Context) (uint64, error) {
	ctx, cancel := context.WithTimeout(ctx, n.condition().readIndexTimeout())
	defer cancel()
	if n.Backend().IsLeader() {
		if err := n.Backend().ConfirmLeadership(ctx); err != nil {
			return 0, err
		}
		return n.Backend().AppliedIndex(), nil
	}

	leader := n.Backend().Leader()
	if leader.ID == "" || leader.ID == n.ID {
		return 0, fmt.Errorf("%w: %w", n.noLeaderReason(), lease.ErrUnavailable)
	}

	state := n.peerStatus(ctx, leader.ID, &peerpb.StateRequest{Confirm: true})
	if state.GetRole() != string(RoleLeader) { // also if the query has failed, and state is nil
		return 0, fmt.Errorf("node %q cannot get the commit index from the leader %q: %w",
			n.ID, leader.ID, lease.ErrUnavailable)
	}
	return state.GetAppliedIndex(), nil
}
