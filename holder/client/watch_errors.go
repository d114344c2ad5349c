package client

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

// A watch receives events over a stream from one node. If that stream fails, the watch normally continues at the next
// node, from the position of the last event. This file decides when the watch gives up instead: each handle method
// returns the watch's final error, or nil to continue.
//
// A watch with the option Sync begins with a listing of all records. If no node can continue from its position, such a
// watch need not give up: w.cursor.reset() makes it start over with a new listing.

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

// noteAddress records whether the address of f is a "dead end": one that does not lead to our cluster. It reports
// whether all addresses are now known to be dead ends.
func (fs *watchFailures) noteAddress(c *conns, f streamFailure) (onlyDeadEnds bool) {
	fs.lastErr.noteIfDeadEnd(c, f.addr, f.grpcErr)
	return fs.lastErr.onlyDeadEnds(c)
}

// noteError keeps the error of f, if it is more useful to the caller than the earlier ones.
func (fs *watchFailures) noteError(ctx context.Context, f streamFailure) {
	fs.lastErr.add(ctx, f.grpcErr, f.err)
}

// mostUseful returns the error that noteError has kept, or nil.
func (fs *watchFailures) mostUseful() error { return fs.lastErr.err }

// handleFailure records f. It returns nil if the watch can continue at the next node.
func (w *watch) handleFailure(ctx context.Context, f streamFailure) (finalErr error) {
	w.failures.count++
	w.failures.noteError(ctx, f)
	w.conns.noteAttempt(ctx, f.addr, f.grpcErr) // for the outage log
	if errors.Is(f.grpcErr, errClientClosed) {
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
		// Another node may retain more events, or have capacity. So only remember the rejection, which
		// handleFailedRound returns once all nodes have failed. A rejection with a retry delay is temporary, and
		// never ends the watch.
		if lease.RetryAfter(f.err) == 0 {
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
	onlyDeadEnds := w.failures.noteAddress(w.conns, f)
	if onlyDeadEnds {
		return w.failures.mostUseful()
	}
	return nil
}

// handleWrongCluster gives up if every address leads to another cluster.
//
// But an operator may have replaced our cluster with a new one, and be about to restore a backup into it. A watch with
// Sync can start over after that restore. So such a watch keeps trying, provided that a node has served it before.
func (w *watch) handleWrongCluster(f streamFailure) (finalErr error) {
	awaitsRestore := w.wasEverServed() && w.request.Sync
	onlyDeadEnds := w.failures.noteAddress(w.conns, f)
	if onlyDeadEnds && !awaitsRestore {
		return f.err
	}
	return nil
}

// handleInvalid gives up, unless the request is invalid because its position is from a cluster that a restore has
// replaced. A watch with Sync then starts over.
func (w *watch) handleInvalid(f streamFailure) (finalErr error) {
	if w.request.Sync && w.conns.pin.hasReplaced(w.cursor.position.ClusterID) {
		w.cursor.reset()
		return nil
	}
	return f.err
}

// handleFailedRound is called once every node has failed. If any node has rejected the watch, that rejection is the
// final error. But if the reason is that the next events have been discarded ("compacted"), a watch with Sync starts
// over.
func (w *watch) handleFailedRound() (finalErr error) {
	if w.request.Sync && lease.CodeOf(w.failures.rejection) == lease.CodeCompacted {
		w.cursor.reset()
		w.failures.rejection = nil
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
