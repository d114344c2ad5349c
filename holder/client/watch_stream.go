package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// This file reads one stream of a [watch] from one node. watch.go decides what follows when it ends.
//
// A stream starts after w.resumeAfter, the last position in the cluster's log that the watch has completed. The
// previous stream may have failed partway through the events of the next log entry. The new stream sends those
// again, so w.delivered records what the caller has already seen.
//
// For example, entry 7 has five events, and a stream fails after two of them. The position is still 6, and
// w.delivered is {index: 7, events: 2}. The next stream sends all five, and the first two are skipped.

// read opens a stream to the node at addr, and yields its updates until an error occurs. It reports whether any message
// arrived. firstTimeout limits the wait for the first message, and idleTimeout that for each later one.
func (w *watch) read(
	ctx context.Context, addr string, firstTimeout time.Duration, yield func(lease.WatchUpdate, error) bool,
) (gotMessage bool, grpcErr error) {
	conn, err := w.conns.longConn(addr)
	if err != nil {
		return false, err
	}
	defer w.conns.releaseLongConn(conn)

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idleTimer := time.AfterFunc(firstTimeout, func() { cancel(errIdle) })
	defer idleTimer.Stop()
	defer func() {
		// After an idle timeout, gRPC reports only a cancellation. Return the real reason.
		if grpcErr != nil && errors.Is(context.Cause(ctx), errIdle) {
			grpcErr = errIdle
		}
		endedByCaller := ctx.Err() != nil || errors.Is(grpcErr, errStopped)
		unserved := !endedByCaller && retry.Unserved(wire.FromCall(grpcErr, wire.Reads))
		if errors.Is(grpcErr, errIdle) || unserved {
			w.conns.retire(conn) // later streams use a new connection
		}
	}()

	req := w.request
	req.After = w.resumeAfter
	// Sync asks for a listing of the current records, which is needed only if there is no position to resume
	// from.
	req.Sync = w.request.Sync && w.resumeAfter == (lease.Position{})
	stream, err := leasepb.NewLeaseServiceClient(w.conns.pinned(conn)).Watch(ctx, wire.WatchToProto(req))
	if err != nil {
		return false, err
	}

	toSkip := w.delivered // the duplicates that this stream will send
	for {
		// Even an idle node sends a message every few seconds. If one is overdue, check whether the connection
		// is dead.
		overdue := time.AfterFunc(overdueAfter, func() { w.conns.checkLongConn(conn) })
		u, err := receive(stream)
		overdue.Stop()
		idleTimer.Stop() // the time that the caller spends in yield does not count
		if err != nil {
			return gotMessage, err
		}

		w.conns.noteAttempt(ctx, addr, nil) // tells the outage log that the cluster is available
		w.conns.learnMembers(addr)
		u.Reset = req.Sync && !gotMessage // the first message starts the listing
		gotMessage = true
		u.Events = w.undelivered(u.Events, &toSkip)

		// A node that lags can report position 5 when the caller already has events of entry 7. Replace that by the
		// zero Position, which means none, so that the watch does not move backward.
		if u.Position.Index < w.delivered.index {
			u.Position = lease.Position{}
		}
		if u.Position != (lease.Position{}) {
			w.resumeAfter = u.Position
		}

		if !yield(u, nil) {
			return true, errStopped
		}
		idleTimer.Reset(idleTimeout)
	}
}

func receive(stream grpc.ServerStreamingClient[leasepb.WatchResponse]) (lease.WatchUpdate, error) {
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

// undelivered returns the events that the caller has not seen, and counts them in w.delivered. toSkip describes
// the duplicates that the stream has yet to send, and is counted down.
func (w *watch) undelivered(events []lease.Event, toSkip *delivered) (fresh []lease.Event) {
	for _, e := range events {
		switch {
		case e.Index < toSkip.index:
			continue
		case e.Index == toSkip.index && toSkip.events > 0:
			toSkip.events--
			continue
		case e.Index != w.delivered.index: // the first event of a new log entry
			w.delivered = delivered{index: e.Index}
		}
		w.delivered.events++
		fresh = append(fresh, e)
	}
	return fresh
}
