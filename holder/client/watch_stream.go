package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// read runs one stream of a watch: it connects to the node at addr, and yields its updates until an error occurs. It
// reports whether any message arrived.
//
// Even without events, a node sends a message every few seconds. So read cancels a silent stream, with errIdle: after
// firstTimeout for the first message, and after idleTimeout for each later message.
func (w *watch) read(
	ctx context.Context, addr string, pay payment, firstTimeout time.Duration,
	yield func(lease.WatchUpdate, error) bool,
) (gotMessage bool, grpcErr error) {
	conn, err := w.conns.useLong(addr, pay)
	if err != nil {
		return false, err
	}
	defer w.conns.release(conn)

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idleTimer := time.AfterFunc(firstTimeout, func() { cancel(errIdle) })
	defer idleTimer.Stop()

	gotMessage, grpcErr = w.yieldUpdates(ctx, conn, idleTimer, yield)
	if errors.Is(grpcErr, errStopped) {
		// yield has returned false. Report that even if idleTimer has fired too, so that the watch does not resume.
		return gotMessage, grpcErr
	}
	if errors.Is(context.Cause(ctx), errIdle) { // gRPC reports only a cancellation
		grpcErr = errIdle
		w.conns.noteOverdue(conn.link)
	}
	if isNodeFailure(ctx, grpcErr) {
		w.conns.markFailing(conn.link)
	}
	return gotMessage, grpcErr
}

// isNodeFailure reports whether a stream has ended because its node was silent or unavailable.
func isNodeFailure(ctx context.Context, grpcErr error) bool {
	if errors.Is(grpcErr, errIdle) {
		return true
	}
	return ctx.Err() == nil && retry.Unserved(wire.FromCall(grpcErr, wire.Reads))
}

// yieldUpdates resumes the watch on conn, and returns the error that ends the stream. It restarts idleTimer after each
// update.
func (w *watch) yieldUpdates(
	ctx context.Context, conn use, idleTimer *time.Timer, yield func(lease.WatchUpdate, error) bool,
) (gotMessage bool, grpcErr error) {
	req := w.cursor.beginStream(w.request)
	stream, err := leasepb.NewLeaseServiceClient(w.conns.pinned(conn.via)).Watch(ctx, wire.WatchToProto(req))
	if err != nil {
		return false, err
	}

	for {
		u, err := w.receive(conn.link, stream, idleTimer)
		idleTimer.Stop() // the time that the caller spends in yield does not count
		if err != nil {
			return gotMessage, err
		}

		w.conns.noteAttempt(ctx, conn.addr, nil) // tells the outage log that the cluster is available
		w.conns.refreshMembersIfDue(conn.addr)
		if !gotMessage {
			w.conns.stand()
			w.conns.reward(conn.payment)
		}
		// With Sync, the stream begins with a listing of all records, which replaces what the caller knows.
		u.Reset = req.Sync && !gotMessage
		gotMessage = true
		u = w.cursor.advance(u)
		if !yield(u, nil) {
			return true, errStopped
		}
		idleTimer.Reset(idleTimeout)
	}
}

// receive returns the next update. If the update is late and l stays silent, it fires idleTimer early.
func (w *watch) receive(
	l *link, stream leasepb.LeaseService_WatchClient, idleTimer *time.Timer,
) (lease.WatchUpdate, error) {
	overdue := time.AfterFunc(overdueAfter, func() { w.conns.noteOverdue(l) })
	defer overdue.Stop()
	leave := time.AfterFunc(leaveAfter, func() {
		if w.conns.isSilent(l) {
			idleTimer.Reset(0)
		}
	})
	defer leave.Stop()
	m, err := stream.Recv()
	if err != nil {
		return lease.WatchUpdate{}, err
	}
	u, err := wire.UpdateFromProto(m)
	if err != nil {
		return lease.WatchUpdate{}, fmt.Errorf("%w: %w", lease.ErrUnavailable, err)
	}
	return u, nil
}
