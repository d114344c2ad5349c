package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// A watch receives events over a stream from one node. If that stream fails, the watch normally continues at the next
// node, from the position of the last event. This file decides when the watch gives up instead: each handle method
// returns the watch's final error, or nil to continue.

// watchFailures describes the streams that have failed in a row.
type watchFailures struct {
	count     int
	lastErr   lastError // the most useful error so far, and the addresses that do not lead to our cluster
	rejection error     // a node's rejection of the watch, which another node may still accept
}

// streamFailure is why a stream from addr has ended.
type streamFailure struct {
	addr    string
	grpcErr error
	err     error // grpcErr as the caller sees it
}

// noteIfDeadEnd records whether the address of f is a dead end: one that does not lead to our cluster.
func (fs *watchFailures) noteIfDeadEnd(c *conns, f streamFailure) {
	fs.lastErr.noteIfDeadEnd(c, f.addr, f.grpcErr)
}

// onlyDeadEnds reports whether all addresses of c are known to be dead ends.
func (fs *watchFailures) onlyDeadEnds(c *conns) bool { return fs.lastErr.onlyDeadEnds(c) }

// noteError keeps the error of f, if it is more useful to the caller than the earlier ones.
func (fs *watchFailures) noteError(ctx context.Context, f streamFailure) {
	fs.lastErr.add(ctx, f.grpcErr, f.err)
}

// mostUseful returns the error that noteError has kept, or nil.
func (fs *watchFailures) mostUseful() error { return fs.lastErr.err }

// canStartOver reports whether the watch can do without its position. A watch with the option Sync can, because it
// begins with a listing of all records.
func (w *watch) canStartOver() bool { return w.request.Sync }

// startOver makes the next stream begin with a new listing.
func (w *watch) startOver() { w.cursor.reset() }

// handleFailure records f. It returns nil if the watch can continue at the next node.
func (w *watch) handleFailure(ctx context.Context, f streamFailure) (finalErr error) {
	w.failures.count++
	w.failures.noteError(ctx, f)
	w.conns.noteAttempt(ctx, f.addr, f.grpcErr) // for the outage log
	if errors.Is(f.grpcErr, retry.ErrClientClosed) {
		return retry.GiveUp(ctx, w.failures.mostUseful(), nil)
	}

	switch lease.CodeOf(f.err) {
	case lease.CodeUnavailable, lease.CodeWatchTooSlow:
		return w.handleTransient(f)
	case lease.CodeWrongCluster:
		return w.handleWrongCluster(f)
	case lease.CodeInvalid:
		return w.handleInvalid(f)
	case lease.CodeCompacted, lease.CodeExhausted:
		// Another node may retain more events, or have capacity, so leave the decision to handleFailedRound.
		isTemporary := protocol.RetryAfter(f.err) != 0
		if !isTemporary {
			w.failures.rejection = f.err
		}
		return nil
	default:
		return f.err
	}
}

// handleTransient normally lets the watch continue. It gives up only if the client has [WithFailFast], no node has
// ever served the watch, and all addresses are dead ends.
func (w *watch) handleTransient(f streamFailure) (finalErr error) {
	if w.wasEverServed() || !w.conns.failFast.Load() {
		return nil
	}
	w.failures.noteIfDeadEnd(w.conns, f)
	if w.failures.onlyDeadEnds(w.conns) {
		return w.failures.mostUseful()
	}
	return nil
}

// handleWrongCluster gives up if every address leads to another cluster, unless it is worth waiting for a restore: an
// operator may have replaced the cluster that has served the watch, and be about to restore a backup into the new one.
func (w *watch) handleWrongCluster(f streamFailure) (finalErr error) {
	awaitsRestore := w.wasEverServed() && w.canStartOver()
	w.failures.noteIfDeadEnd(w.conns, f)
	if w.failures.onlyDeadEnds(w.conns) && !awaitsRestore {
		return f.err
	}
	return nil
}

// handleInvalid gives up, unless the watch can start over, and its position is from a cluster that a restore has
// replaced.
func (w *watch) handleInvalid(f streamFailure) (finalErr error) {
	if w.canStartOver() && w.conns.pin.hasReplaced(w.cursor.position.ClusterID) {
		w.startOver()
		return nil
	}
	return f.err
}

// handleFailedRound is called once every node has failed. If any node has rejected the watch, it gives up with that
// rejection, unless starting over helps.
func (w *watch) handleFailedRound() (finalErr error) {
	nextEventsDiscarded := lease.CodeOf(w.failures.rejection) == lease.CodeCompacted
	if nextEventsDiscarded && w.canStartOver() {
		w.startOver()
		w.failures.rejection = nil
		return nil
	}
	return w.failures.rejection
}

// explain returns the error for a stream from addr that has failed.
func (w *watch) explain(addr string, grpcErr error) error {
	err := wire.FromCall(grpcErr, wire.Reads)
	if wire.IsServerStatus(grpcErr) {
		return err
	}
	return fmt.Errorf("%s at %s: %w", w.operation, w.conns.dialer.describe(addr), err)
}

// recentServiceWindow decides what a watch reports when its context ends. If a node was serving it this recently,
// the error is only the context's. Otherwise it also says that the cluster was unavailable.
const recentServiceWindow = time.Second

// contextEnded returns the error of a watch whose context has ended during a stream from addr.
func (w *watch) contextEnded(ctx context.Context, ctxErr error, addr string, grpcErr error) error {
	if time.Since(w.servedAt) < recentServiceWindow {
		return fmt.Errorf("%s: context done: %w", w.operation, ctxErr)
	}
	if w.failures.mostUseful() == nil { // no other stream has failed
		return retry.GiveUp(ctx, &noResponseError{w.operation}, nil)
	}
	w.failures.noteError(ctx, streamFailure{addr: addr, grpcErr: grpcErr, err: w.explain(addr, grpcErr)})
	return retry.GiveUp(ctx, w.failures.mostUseful(), nil)
}

// noResponseError means that no node responded before the context ended.
type noResponseError struct{ operation string }

func (e *noResponseError) Error() string { return e.operation + ": no node responded" }

func (e *noResponseError) Unwrap() error { return lease.ErrUnavailable }
