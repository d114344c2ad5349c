package api

import (
	"context"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// forward sends c to the leader once, and returns the leader's response or rejection unchanged. [route] calls
// it on a follower.
//
// A leader that has failed silently would block the call until its deadline. So the call is also canceled with
// leader.tenure, a context that ends when that node no longer leads.
func forward[Request, Response any](
	ctx context.Context,
	s *leaseServer,
	c routedCall[Request, Response],
	leader leaderView,
) (Response, error) {
	var none Response
	conn, err := s.node.Peers.Conn(leader.id)
	if err != nil {
		return none, fmt.Errorf("%s: node %q cannot reach the leader %q: %w (%w)",
			c.operation, s.node.ID, leader.id, lease.ErrUnavailable, err)
	}

	ctx, cancel := reserveReplyTime(ctx)
	defer cancel()

	stop := context.AfterFunc(leader.tenure, cancel)
	defer stop()
	response, err := c.remote(leasepb.NewLeaseServiceClient(conn), ctx, c.request)
	switch {
	case err == nil:
		return response, nil
	case wire.IsServerStatus(err): // the leader has responded; in the cases below, it has not
		return none, err
	case leader.tenure.Err() != nil:
		return none, fmt.Errorf("%s: node %q forwarded it to the leader %q, but %w: %w",
			c.operation, s.node.ID, leader.id, errLeaderChanged, wire.FromCall(err, c.effect))
	default:
		return none, fmt.Errorf("%s: node %q forwarded it to the leader %q: %w",
			c.operation, s.node.ID, leader.id, wire.FromCall(err, c.effect))
	}
}

// replyReserve is the time for a response to reach the client.
const replyReserve = 50 * time.Millisecond

// reserveReplyTime shortens the deadline of ctx by replyReserve, or by a tenth of the remaining time if that is
// less. If the work times out, the client then receives this node's explanation before its own deadline.
func reserveReplyTime(ctx context.Context) (context.Context, context.CancelFunc) {
	deadline, ok := ctx.Deadline()
	if !ok {
		return context.WithCancel(ctx)
	}
	return context.WithDeadline(ctx, deadline.Add(-min(replyReserve, time.Until(deadline)/10)))
}
