package client

import (
	"context"
	"errors"
	"fmt"
	"iter"
	"math/rand/v2"
	"time"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/leasepb"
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
func (c *Client) follow(ctx context.Context, req lease.WatchRequest, subject string) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		if err := req.Validate(); err != nil {
			yield(lease.WatchUpdate{}, err)
			return
		}
		w := &watch{conns: c.conns, request: req, operation: subject, last: req.After, nextEndpoint: rand.IntN(len(c.conns.endpoints))}
		if err := w.run(ctx, yield); !errors.Is(err, errStopped) {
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
	var last lastError
	var rejected error   // by a node; another one may accept
	var served time.Time // when the latest stream with a message ended
	for failures := 0; ; failures++ {
		addrs := w.conns.addresses()
		addr := addrs[w.nextEndpoint%len(addrs)]
		rounds := failures / len(addrs)
		begun, failed := w.read(ctx, addr, min(startTimeout<<min(rounds, 10), idleTimeout), yield)
		if errors.Is(failed, errStopped) {
			return failed
		}
		if begun {
			failures, rejected, last, served = 0, nil, lastError{}, time.Now()
		}
		// At a deadline the node may end the stream before the context ends here. So the context is
		// read once: it may end between any two of these lines.
		ended := retry.ContextError(ctx)
		if ended != nil && time.Since(served) < servedRecently {
			return fmt.Errorf("%s: context done: %w", w.operation, ended)
		}
		err := w.explain(addr, failed)
		if ended != nil && last.err == nil { // the node had too little time
			err = &noResponseError{w.operation}
		}
		last.add(ctx, failed, err)
		if ended == nil {
			w.conns.noteAttempt(ctx, addr, failed)
		}
		if ended != nil || errors.Is(failed, errClientClosed) {
			return retry.GiveUp(ctx, last.err, nil)
		}
		switch lease.CodeOf(err) {
		case lease.CodeUnavailable, lease.CodeWatchTooSlow:
			if served.IsZero() && w.conns.failFast.Load() && last.allFutile(w.conns, addr, failed) {
				return last.err
			}
		case lease.CodeWrongCluster:
			// Only a running watch with Sync can continue after a restore, so only that one waits for it.
			if last.allFutile(w.conns, addr, failed) && (served.IsZero() || !w.request.Sync) {
				return err
			}
		case lease.CodeInvalid:
			if !w.request.Sync || !w.conns.pin.hasReplaced(w.last.ClusterID) {
				return err
			}
			w.last, w.delivered = lease.Position{}, delivered{}
		case lease.CodeCompacted, lease.CodeExhausted:
			if lease.RetryAfter(err) == 0 {
				rejected = err
			}
		default:
			return err
		}
		w.nextEndpoint++
		if rejected != nil && failures+1 >= len(addrs) {
			if lease.CodeOf(rejected) != lease.CodeCompacted || !w.request.Sync {
				return rejected
			}
			w.last, w.delivered, rejected = lease.Position{}, delivered{}, nil
		}
		retry.Sleep(ctx, max(retry.Doubling(retry.InitialDelay, maxWatchBackoff).Delay(failures), retry.Requested(err)))
	}
}

// explain returns the error for a stream from addr that has failed.
func (w *watch) explain(addr string, failed error) error {
	err := wire.FromCall(failed, wire.Reads)
	if wire.IsServerStatus(failed) {
		return err
	}
	return fmt.Errorf("%s at %s: %w", w.operation, w.conns.describe(addr), err)
}

// read streams from the node at addr until an error occurs. It reports whether any message arrived;
// wait is the timeout for the first.
func (w *watch) read(ctx context.Context, addr string, wait time.Duration, yield func(lease.WatchUpdate, error) bool) (begun bool, failed error) {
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
		if errors.Is(failed, errIdle) || ctx.Err() == nil && !errors.Is(failed, errStopped) && retry.Unserved(wire.FromCall(failed, wire.Reads)) {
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
