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

// read streams from the node at addr until an error occurs. It reports whether any message arrived;
// wait is the timeout for the first.
func (w *watch) read(
	ctx context.Context, addr string, wait time.Duration, yield func(lease.WatchUpdate, error) bool,
) (begun bool, failed error) {
	conn, err := w.conns.longConn(addr)
	if err != nil {
		return false, err
	}
	defer w.conns.releaseLongConn(conn)

	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	idle := time.AfterFunc(wait, func() { cancel(errIdle) })
	defer idle.Stop()
	defer func() { // the stream itself reports a canceled context
		if failed != nil && errors.Is(context.Cause(ctx), errIdle) {
			failed = errIdle
		}
		endedByCaller := ctx.Err() != nil || errors.Is(failed, errStopped)
		unserved := !endedByCaller && retry.Unserved(wire.FromCall(failed, wire.Reads))
		if errors.Is(failed, errIdle) || unserved {
			w.conns.retire(conn)
		}
	}()

	req := w.request
	req.After = w.last
	req.Sync = w.request.Sync && w.last == (lease.Position{})
	stream, err := leasepb.NewLeaseServiceClient(w.conns.pinned(conn)).Watch(ctx, wire.WatchToProto(req))
	if err != nil {
		return false, err
	}

	again := w.delivered // the duplicates that this stream will send
	for {
		overdue := time.AfterFunc(overdueAfter, func() { w.conns.checkLongConn(conn) })
		u, err := receive(stream)
		overdue.Stop()
		idle.Stop()
		if err != nil {
			return begun, err
		}

		w.conns.noteAttempt(ctx, addr, nil)
		w.conns.learnMembers(addr)
		u.Reset = req.Sync && !begun
		begun = true
		u.Events = w.undelivered(u.Events, &again)
		if u.Position.Index < w.delivered.index { // of a node that lags
			u.Position = lease.Position{}
		}
		if u.Position != (lease.Position{}) {
			w.last = u.Position
		}

		if !yield(u, nil) {
			return true, errStopped
		}
		idle.Reset(idleTimeout)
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

// undelivered filters out duplicates and marks the remaining events as delivered. again tracks the
// duplicates still expected.
func (w *watch) undelivered(events []lease.Event, again *delivered) (fresh []lease.Event) {
	for _, e := range events {
		switch {
		case e.Index < again.index:
			continue
		case e.Index == again.index && again.events > 0:
			again.events--
			continue
		case e.Index != w.delivered.index:
			w.delivered = delivered{index: e.Index}
		}
		w.delivered.events++
		fresh = append(fresh, e)
	}
	return fresh
}
