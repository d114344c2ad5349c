package client

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/leasenode/leasenode/holder/internal/retry"
	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

const (
	// startTimeout is how long a node may take to start a watch. It doubles after each failed round
	// through all nodes, up to idleTimeout. idleTimeout limits the gap between later messages.
	startTimeout = 3 * time.Second
	idleTimeout  = 15 * time.Second
	// overdueAfter is the longest gap between messages that the protocol allows. If the connection then receives
	// nothing at all until leaveAfter, the watch resumes elsewhere.
	overdueAfter = 5 * time.Second
	leaveAfter   = 6500 * time.Millisecond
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
		if err := protocol.ValidateWatch(req); err != nil {
			yield(lease.WatchUpdate{}, err)
			return
		}
		w := &watch{
			conns:        c.conns,
			request:      req,
			operation:    operation,
			cursor:       watchCursor{position: req.After},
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

// watch is the state of one Watch. It reads a stream from one node; see watch_stream.go. When the stream fails,
// the watch resumes at the next node, from the last position that it has reached in the cluster's log.
//
// With request.Sync, a watch that has no position begins with a listing of the current records. Such a watch
// can thus start over if its position becomes unusable.
type watch struct {
	conns        *conns
	request      lease.WatchRequest
	operation    string // as in `watch "k"`
	cursor       watchCursor
	nextEndpoint int
	untried      []string // the rest of the current round through all nodes

	servedAt time.Time     // when the latest stream that delivered a message ended
	failures watchFailures // since then
}

func (w *watch) wasEverServed() bool { return !w.servedAt.IsZero() }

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

// run reads from each node in turn. It returns [errStopped], or why it cannot continue.
func (w *watch) run(ctx context.Context, yield func(lease.WatchUpdate, error) bool) error {
	w.conns.longRunning.Add(1)
	defer w.conns.longRunning.Add(-1)
	for {
		pay, _ := w.conns.pay(ctx, retry.Normal) // it fails only when ctx has ended, and so does the stream
		addrs := w.conns.reachable()
		addr := w.nextAddress()
		failedRounds := w.failures.count / len(addrs)
		gotMessage, grpcErr := w.read(ctx, addr, pay, startTimeoutAfter(failedRounds), yield)
		if errors.Is(grpcErr, errStopped) {
			return grpcErr
		}
		if gotMessage {
			w.servedAt = time.Now()
			w.failures = watchFailures{}
			w.untried = nil
		}

		// The node knows the deadline of ctx too, and may end the stream just before ctx.Err is set here.
		if ctxErr := retry.ContextError(ctx); ctxErr != nil {
			return w.contextEnded(ctx, ctxErr, addr, grpcErr)
		}

		failure := streamFailure{addr: addr, grpcErr: grpcErr, err: w.explain(addr, grpcErr)}
		if err := w.handleFailure(ctx, failure); err != nil {
			return err
		}
		if w.failures.count >= len(addrs) {
			if err := w.handleFailedRound(); err != nil {
				return err
			}
		}
		w.nextEndpoint = slices.Index(addrs, addr) + 1
		wakeup.Sleep(ctx, retry.Requested(failure.err))
		ctx = retry.For(ctx, retry.PurposeAfter(failure.err))
	}
}

// nextAddress returns the node for the next stream. Each round begins with the nodes that have a working connection.
func (w *watch) nextAddress() string {
	if len(w.untried) == 0 {
		w.untried = w.conns.rotation(w.nextEndpoint)
	}
	addr := w.untried[0]
	w.untried = w.untried[1:]
	return addr
}

// startTimeoutAfter returns the timeout for a first message, after some failed rounds through all nodes.
func startTimeoutAfter(rounds int) time.Duration {
	const maxDoublings = 10 // avoids an overflow
	return min(startTimeout<<min(rounds, maxDoublings), idleTimeout)
}
