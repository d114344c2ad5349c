package watch

import (
	"context"
	"errors"
	"fmt"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// watch streams events to one client. It belongs to the handler's goroutine.
//
// One log entry can have more events than fit in a message. Only a message that completes an entry carries a
// position, because a client can resume only between entries. While there are no events, the watch sends
// progress messages, which have a position but no events. For example:
//
//	events of entry 7  position 7
//	events of entry 8  no position, because more follow
//	events of entry 8  position 8
//	no events          position 12: entries 9 to 12 changed only other keys
//
// Each message needs a [reservation] of memory before it is built. See reserve and send in send.go.
type watch struct {
	server   *Server
	node     Config
	eventLog EventLog
	stream   grpc.ServerStreamingServer[leasepb.WatchResponse]
	client   Caller

	request      lease.WatchRequest
	selection    query.KeyFilter
	sentPosition lease.Position // the last position that was sent
	written      int            // bytes that gRPC has written to the connection
	start        query.Head     // where a watch without a position or a listing starts; set by begin
	// unfinishedEntry is the index of the log entry of which only some events have been sent, or noEntry.
	unfinishedEntry uint64
}

// noEntry is lower than the index of any log entry.
const noEntry = 0

// isResumed reports whether the client continues an earlier watch from a position.
func (w *watch) isResumed() bool { return w.request.After != (lease.Position{}) }

// operation names the watch in errors.
func (w *watch) operation() string {
	if w.request.Key != "" {
		return fmt.Sprintf("watch %q", w.request.Key)
	}
	return fmt.Sprintf("watch prefix %q", w.request.Prefix)
}

// clientError converts the errors of the event log to those of package lease.
func (w *watch) clientError(err error) error {
	gone, isGone := errors.AsType[*query.GoneError](err)
	switch {
	case isGone && w.isResumed(): // the events after the client's position are no longer retained
		return &lease.CompactedError{After: w.request.After, Oldest: w.position(gone.Oldest)}
	case errors.Is(err, query.ErrTooSlow):
		return &protocol.WatchTooSlowError{Last: w.lastPosition()}
	case isGone, errors.Is(err, query.ErrRestored), errors.Is(err, query.ErrClosed):
		return fmt.Errorf("%s: node %q cannot continue it (%w), resume on another node: %w",
			w.operation(), w.node.ID, err, lease.ErrUnavailable)
	case errors.Is(err, lease.ErrUnavailable):
		return fmt.Errorf("%s: %w", w.operation(), err)
	default:
		return err
	}
}

func (w *watch) position(index uint64) lease.Position {
	return lease.Position{ClusterID: w.node.Backend().ClusterID(), Index: index}
}

// lastPosition returns the last position that was sent, or index 0 of this cluster.
func (w *watch) lastPosition() lease.Position { return w.position(w.sentPosition.Index) }

// checkStalled returns [lease.ErrUnavailable] if the node is stalled. It may still hear from the leader,
// but a progress message would make the client believe that nothing has changed.
func (w *watch) checkStalled() error {
	if w.node.Stalled() {
		return fmt.Errorf("node %q is stalled: it is not applying committed entries, use another node: %w",
			w.node.ID, lease.ErrUnavailable)
	}
	return nil
}

// run finds the index at which the watch starts, and then sends events until the watch ends.
func (w *watch) run(ctx context.Context) error {
	if err := w.checkStalled(); err != nil {
		return err
	}
	index, err := w.begin(ctx)
	if err != nil {
		return err
	}

	feed, err := w.eventLog.Watch(w.selection, index)
	if err != nil {
		return err
	}
	defer feed.Close()

	// The client needs a position before any event: if the stream breaks within the events of a log entry, it resumes
	// there.
	clientHasPosition := w.isResumed() || w.request.Sync // with Sync, begin has sent a listing, which ends with one
	if !clientHasPosition {
		if err := w.sendStart(ctx); err != nil {
			return err
		}
	}
	return w.follow(ctx, feed)
}

// sendStart sends the position at which the watch begins.
func (w *watch) sendStart(ctx context.Context) error {
	r, err := w.reserve(ctx, sendbudget.SmallBytes, sendbudget.SmallBytes)
	if err != nil {
		return err
	}
	return w.sendBatch(ctx, r, query.Batch{Index: w.start.Index, Now: w.start.Now})
}

// follow is the main loop. It sends the events of feed, and a progress message after each interval
// without any.
func (w *watch) follow(ctx context.Context, feed query.Watcher) error {
	progress := newProgressTimer(&w.node, w.server.options.ProgressInterval)
	defer progress.stop()
	if !w.isResumed() {
		progress.noteSent(sentProgress) // the position at which the watch begins
	}

	for {
		if err := w.checkStalled(); err != nil {
			return err
		}
		sent, err := w.sendNext(ctx, feed, progress)
		if err != nil {
			return err
		}
		progress.noteSent(sent)
		if sent == sentEvents { // there may be more
			continue
		}
		if err := progress.wait(ctx, feed.Ready()); err != nil {
			return err
		}
	}
}
