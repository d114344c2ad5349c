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
// with an [*lease.InvalidError]. With Sync, it starts a new listing in both cases instead.
func (c *Client) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return c.follow(ctx, req, watchOperation(req))
}

// follow is Watch with the name of the operation for errors.
func (c *Client) follow(
	ctx context.Context, req lease.WatchRequest, subject string,
) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		if err := req.Validate(); err != nil {
			yield(lease.WatchUpdate{}, err)
			return
		}
		w := &watch{
			conns:        c.conns,
			request:      req,
			operation:    subject,
			last:         req.After,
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

// watch is one Watch. It reads from each node in turn.
type watch struct {
	conns     *conns
	request   lease.WatchRequest
	operation string // as in `watch "k"`
	// last is the position of the last update that had one. It is zero before the first one,
	// and until a listing is complete.
	last lease.Position
	// delivered tracks the events already yielded. All nodes have the same events in the same
	// order, so duplicates from another node can be skipped.
	delivered    delivered
	nextEndpoint int // the endpoint that is next

	// served is when the latest stream with a message ended. The other fields describe the streams since.
	served   time.Time
	failures int
	lastErr  lastError
	rejected error // a node's rejection of the watch, which another node may still accept
}

// delivered covers all events before index, and the given number of events at index.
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

// servedRecently is how long after a message of a node the end of the context does not count as
// a failure of the cluster.
const servedRecently = time.Second

// run reads from each node in turn. It returns [errStopped], or why it cannot continue.
func (w *watch) run(ctx context.Context, yield func(lease.WatchUpdate, error) bool) error {
	backoff := retry.Doubling(retry.InitialDelay, maxWatchBackoff)
	for {
		addrs := w.conns.addresses()
		addr := addrs[w.nextEndpoint%len(addrs)]
		begun, failed := w.read(ctx, addr, startTimeoutAfter(w.failures/len(addrs)), yield)
		if errors.Is(failed, errStopped) {
			return failed
		}
		if begun {
			w.noteServed()
		}

		// At a deadline the node may end the stream before the context ends here. So the context is
		// read once: it may end between any two of these lines.
		ended := retry.ContextError(ctx)
		if ended != nil && time.Since(w.served) < servedRecently {
			return fmt.Errorf("%s: context done: %w", w.operation, ended)
		}

		err := w.explain(addr, failed)
		if ended != nil && w.lastErr.err == nil { // the node had too little time
			err = &noResponseError{w.operation}
		}
		w.lastErr.add(ctx, failed, err)
		if ended == nil {
			w.conns.noteAttempt(ctx, addr, failed)
		}
		if ended != nil || errors.Is(failed, errClientClosed) {
			return retry.GiveUp(ctx, w.lastErr.err, nil)
		}

		if final := w.handleFailure(addr, failed, err); final != nil {
			return final
		}
		w.nextEndpoint++
		allTried := w.failures+1 >= len(addrs)
		if w.rejected != nil && allTried {
			if lease.CodeOf(w.rejected) != lease.CodeCompacted || !w.request.Sync {
				return w.rejected
			}
			w.restartListing()
			w.rejected = nil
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
	w.served = time.Now()
	w.failures = 0
	w.lastErr = lastError{}
	w.rejected = nil
}

// handleFailure handles the end of a stream from addr. failed is gRPC's error, and err explains it. It
// returns nil if the watch can continue at the next node.
func (w *watch) handleFailure(addr string, failed, err error) error {
	switch lease.CodeOf(err) {
	case lease.CodeUnavailable, lease.CodeWatchTooSlow:
		if w.served.IsZero() && w.conns.failFast.Load() {
			w.lastErr.noteFutility(w.conns, addr, failed)
			if w.lastErr.allFutile(w.conns) {
				return w.lastErr.err
			}
		}
	case lease.CodeWrongCluster:
		// Only a running watch with Sync can continue after a restore, so only that one waits for it.
		awaitsRestore := !w.served.IsZero() && w.request.Sync
		w.lastErr.noteFutility(w.conns, addr, failed)
		if w.lastErr.allFutile(w.conns) && !awaitsRestore {
			return err
		}
	case lease.CodeInvalid: // a restored cluster rejects the positions of its predecessor
		if !w.request.Sync || !w.conns.pin.hasReplaced(w.last.ClusterID) {
			return err
		}
		w.restartListing()
	case lease.CodeCompacted, lease.CodeExhausted:
		if lease.RetryAfter(err) == 0 {
			w.rejected = err
		}
	default:
		return err
	}
	return nil
}

// restartListing makes the next stream begin with a listing, instead of resuming at the last position.
func (w *watch) restartListing() {
	w.last = lease.Position{}
	w.delivered = delivered{}
}

// explain returns the error for a stream from addr that has failed.
func (w *watch) explain(addr string, failed error) error {
	err := wire.FromCall(failed, wire.Reads)
	if wire.IsServerStatus(failed) {
		return err
	}
	return fmt.Errorf("%s at %s: %w", w.operation, w.conns.describe(addr), err)
}
