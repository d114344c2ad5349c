package client

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/lease"
)

const (
	// startTimeout is how long a node may take to start a watch. It doubles after each failed round
	// through all nodes, up to idleTimeout. idleTimeout limits the gap between later messages.
	startTimeout = 3 * time.Second
	idleTimeout  = 15 * time.Second
	// overdueAfter is the longest gap between messages that the protocol allows. After it, the
	// connection is checked.
	overdueAfter = 5 * time.Second
	// maxWatchBackoff is higher than for other calls, since thousands of watches may have to resume
	// together.
	maxWatchBackoff = 4 * time.Second
)

var _ lease.Watcher = (*Client)(nil)

// Watch implements [lease.Watcher]. It reads from any node, and resumes on the next if that node
// fails or closes the stream. A watch that exceeds a quota is retried after the delay that the node
// requests. When ctx ends, it yields the context's error and cause, which also match
// [lease.ErrUnavailable] if no node served the watch within the last second.
//
// An idle watch yields an update with only the position every few seconds. During an outage it
// yields nothing; see [WithLogger].
//
// The stream is not read while the caller handles an update. If a slow caller misses events that
// are no longer retained, the watch ends with a [*lease.CompactedError]. After a restore, it ends
// with an [*lease.InvalidError]. With req.Sync, it instead starts over in both cases, with a new listing
// of the current records.
func (c *Client) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return c.follow(ctx, req, watchOperation(req))
}

// follow is Watch with the name of the operation for errors.
func (c *Client) follow(
	ctx context.Context, req lease.WatchRequest, operation string,
) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		if err := req.Validate(); err != nil {
			yield(lease.WatchUpdate{}, err)
			return
		}
		w := &watch{
			conns:        c.conns,
			request:      req,
			operation:    operation,
			resumeAfter:  req.After,
			nextEndpoint: rand.IntN(len(c.conns.endpoints)),
		}
		err := w.run(ctx, yield)
		if !errors.Is(err, errStopped) {
			yield(lease.WatchUpdate{}, err)
		}
	}
}

// errStopped means that the caller has left its loop.
var errStopped = errors.New("the caller stopped reading")

// errIdle means that a node has sent nothing for too long.
var errIdle = fmt.Errorf("stream idle timeout: %w", lease.ErrUnavailable)

// noResponseError means that no node responded before the context ended.
type noResponseError struct{ operation string }

func (e *noResponseError) Error() string { return e.operation + ": no node responded" }
func (e *noResponseError) Unwrap() error { return lease.ErrUnavailable }

// watch is the state of one Watch. It reads a stream from one node; see watch_stream.go. When the stream fails,
// the watch resumes at the next node, from the last position that it has reached in the cluster's log.
//
// With request.Sync, a watch that has no position begins with a listing of the current records. Such a watch
// can thus start over if its position becomes unusable.
type watch struct {
	conns     *conns
	request   lease.WatchRequest
	operation string // as in `watch "k"`
	// resumeAfter is the position of the last update that had one. It is zero before the first one,
	// and until a listing is complete.
	resumeAfter lease.Position
	// delivered tracks the events already yielded. All nodes have the same events in the same
	// order, so duplicates from another node can be skipped.
	delivered    delivered
	nextEndpoint int // the endpoint that is next

	// servedAt is when the latest stream that delivered a message ended, or zero if none has. The fields below
	// describe the streams that have failed since.
	servedAt  time.Time
	failures  int
	lastErr   lastError
	rejection error // a node's rejection of the watch, which another node may still accept
}

// delivered says how far the caller has read. One log entry can cause several events, which share its index.
// The caller has all events of the entries before index, and the given number of events of that entry.
type delivered struct {
	index  uint64
	events int
}

func watchOperation(req lease.WatchRequest) string {
	switch {
	case req.Key != "":
		return fmt.Sprintf("watch %q", req.Key)
	case req.Prefix != "":
		return fmt.Sprintf("watch prefix %q", req.Prefix)
	default:
		return "watch all keys"
	}
}

// recentServiceWindow decides what a watch reports when its context ends. If a node was serving it this recently,
// the error is only the context's. Otherwise it also says that the cluster was unavailable.
const recentServiceWindow = time.Second

// run reads from each node in turn. It returns [errStopped], or why it cannot continue.
func (w *watch) run(ctx context.Context, yield func(lease.WatchUpdate, error) bool) error {
	backoff := retry.Doubling(retry.InitialDelay, maxWatchBackoff)
	for {
		addrs := w.conns.addresses()
		addr := addrs[w.nextEndpoint%len(addrs)]
		failedRounds := w.failures / len(addrs)
		gotMessage, grpcErr := w.read(ctx, addr, startTimeoutAfter(failedRounds), yield)
		if errors.Is(grpcErr, errStopped) {
			return grpcErr
		}
		if gotMessage {
			w.noteServed()
		}

		// The node knows the deadline of ctx too, and may end the stream just before ctx ends here. Read ctx
		// only once, so that the checks below agree.
		ctxErr := retry.ContextError(ctx)
		if ctxErr != nil && time.Since(w.servedAt) < recentServiceWindow {
			return fmt.Errorf("%s: context done: %w", w.operation, ctxErr)
		}

		err := w.explain(addr, grpcErr)
		if ctxErr != nil && w.lastErr.err == nil { // ctx has interrupted this stream, and no other has failed
			err = &noResponseError{w.operation}
		}
		w.lastErr.add(ctx, grpcErr, err)
		if ctxErr == nil {
			w.conns.noteAttempt(ctx, addr, grpcErr) // for the outage log
		}
		if ctxErr != nil || errors.Is(grpcErr, errClientClosed) {
			return retry.GiveUp(ctx, w.lastErr.err, nil)
		}

		if finalErr := w.handleFailure(addr, grpcErr, err); finalErr != nil {
			return finalErr
		}
		w.nextEndpoint++

		// A rejection is final once every node has been tried. But if the events are only no longer retained
		// (compacted), a watch with Sync starts over.
		allTried := w.failures+1 >= len(addrs) // w.failures does not include this stream yet
		if w.rejection != nil && allTried {
			if lease.CodeOf(w.rejection) != lease.CodeCompacted || !w.request.Sync {
				return w.rejection
			}
			w.restartListing()
			w.rejection = nil
		}

		retry.Sleep(ctx, max(backoff.Delay(w.failures), retry.Requested(err)))
		w.failures++
	}
}

// startTimeoutAfter returns the timeout for a first message, after some failed rounds through all nodes.
func startTimeoutAfter(rounds int) time.Duration {
	const maxDoublings = 10 // avoids an overflow
	return min(startTimeout<<min(rounds, maxDoublings), idleTimeout)
}

// noteServed forgets the earlier failures, because the stream that has just ended delivered a message.
func (w *watch) noteServed() {
	w.servedAt = time.Now()
	w.failures = 0
	w.lastErr = lastError{}
	w.rejection = nil
}

// handleFailure handles the end of a stream from addr. err is grpcErr as the caller sees it. It
// returns nil if the watch can continue at the next node.
func (w *watch) handleFailure(addr string, grpcErr, err error) error {
	switch lease.CodeOf(err) {
	case lease.CodeUnavailable, lease.CodeWatchTooSlow:
		// These are transient. Only with WithFailFast does a new watch give up, if no address leads to a
		// cluster.
		if w.servedAt.IsZero() && w.conns.failFast.Load() {
			w.lastErr.noteFutility(w.conns, addr, grpcErr)
			if w.lastErr.allFutile(w.conns) {
				return w.lastErr.err
			}
		}
	case lease.CodeWrongCluster:
		// Give up if every address leads to another cluster. That cluster may be about to be restored from a
		// backup of ours, though. A running watch with Sync could then start over, so it keeps trying.
		awaitsRestore := !w.servedAt.IsZero() && w.request.Sync
		w.lastErr.noteFutility(w.conns, addr, grpcErr)
		if w.lastErr.allFutile(w.conns) && !awaitsRestore {
			return err
		}
	case lease.CodeInvalid:
		// This is final, unless the position is from a cluster that a restore has replaced, and the watch can
		// start over.
		if !w.request.Sync || !w.conns.pin.hasReplaced(w.resumeAfter.ClusterID) {
			return err
		}
		w.restartListing()
	case lease.CodeCompacted, lease.CodeExhausted:
		// Another node may retain more events, or have capacity, so run tries them all. If the node has asked
		// for a delay, the watch retries indefinitely.
		if lease.RetryAfter(err) == 0 {
			w.rejection = err
		}
	default:
		return err
	}
	return nil
}

// restartListing makes the next stream begin with a listing, instead of resuming at the last position.
func (w *watch) restartListing() {
	w.resumeAfter = lease.Position{}
	w.delivered = delivered{}
}

// explain returns the error for a stream from addr that has failed.
func (w *watch) explain(addr string, grpcErr error) error {
	err := wire.FromCall(grpcErr, wire.Reads)
	if wire.IsServerStatus(grpcErr) {
		return err
	}
	return fmt.Errorf("%s at %s: %w", w.operation, w.conns.describe(addr), err)
}
