package watch

import (
	"context"
	"errors"
	"fmt"
	"time"

	"google.golang.org/grpc"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/api/leasepb"
	"github.com/leasenode/leasenode/internal/rpc/wire"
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
	// unfinishedEntry is the index of the log entry of which only some events have been sent; 0 if there is
	// none.
	unfinishedEntry uint64
}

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
		return &lease.WatchTooSlowError{Last: w.lastPosition()}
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

	watcher, err := w.eventLog.Watch(w.selection, index)
	if err != nil {
		return err
	}
	defer watcher.Close()

	switch {
	case w.isResumed():
		var nothingSent time.Time
		return w.follow(ctx, watcher, nothingSent)
	case !w.request.Sync: // with Sync, begin has sent a listing, which ends with a position
		// The client needs a position before any event: if the stream breaks within the
		// events of a log entry, it resumes there.
		if err := w.sendStart(ctx); err != nil {
			return err
		}
	}
	return w.follow(ctx, watcher, time.Now())
}

// sendStart sends the position at which the watch begins.
func (w *watch) sendStart(ctx context.Context) error {
	r, err := w.reserve(ctx, sendbudget.SmallBytes, sendbudget.SmallBytes)
	if err != nil {
		return err
	}
	return w.sendBatch(ctx, r, query.Batch{Index: w.start.Index, Now: w.start.Now})
}

// follow is the main loop. It sends the events that watcher reads, and a progress message after each interval
// without any. lastSentAt is zero if the watch has sent nothing yet.
//
// It fails when two intervals in a row end without a known leader. One may be an election, but after two, this
// node may be partitioned and missing events.
func (w *watch) follow(ctx context.Context, watcher query.Watcher, lastSentAt time.Time) error {
	interval := w.server.options.ProgressInterval
	timer := time.NewTimer(interval)
	defer timer.Stop()
	leaderlessIntervals := 0 // intervals in a row that ended without a known leader
	for {
		if err := w.checkStalled(); err != nil {
			return err
		}

		progressDue := w.isProgressDue(lastSentAt, interval)
		sent, err := w.sendNext(ctx, watcher, progressDue)
		if err != nil {
			return err
		}
		if sent != sentNothing {
			lastSentAt = time.Now()
		}
		if sent == sentEvents {
			leaderlessIntervals = 0
			continue
		}

		wait := interval - time.Since(lastSentAt)
		if wait <= 0 { // a progress message was due but withheld, so try again after a full interval
			wait = interval
		}

		timer.Reset(wait)
		select {
		case <-watcher.Ready():
		case <-timer.C:
			leaderlessIntervals++
			if w.node.Serving() {
				leaderlessIntervals = 0
			}
			if leaderlessIntervals > 1 {
				return fmt.Errorf("node %q has lost the leader: %w", w.node.ID, lease.ErrUnavailable)
			}
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// isProgressDue reports whether it is time for a progress message.
func (w *watch) isProgressDue(lastSentAt time.Time, interval time.Duration) bool {
	if time.Since(lastSentAt) < interval {
		return false
	}
	if lastSentAt.IsZero() {
		// This would be the first message of a resumed watch. Withhold it while there is no leader, because the
		// client would conclude that it has found a working node.
		return w.node.Serving()
	}
	return true
}

// sentMessage is the kind of message that was sent.
type sentMessage uint8

const (
	sentNothing sentMessage = iota
	sentProgress
	sentEvents
)

// sendNext sends the next events of watcher, or else the position if that is due.
func (w *watch) sendNext(ctx context.Context, watcher query.Watcher, progressDue bool) (sentMessage, error) {
	r, batch, err := w.readAndReserve(ctx, watcher)
	if err != nil {
		return sentNothing, err
	}
	if len(batch.Events) > 0 {
		return sentEvents, w.sendBatch(ctx, r, batch)
	}

	// A position can be sent only between log entries. Send one if it is due, or if the client still
	// waits for the end of an entry.
	betweenEntries := !batch.More && batch.Index >= w.unfinishedEntry
	needsPosition := progressDue || w.unfinishedEntry != 0
	if !betweenEntries || !needsPosition {
		return sentNothing, nil
	}

	r, err = w.reserve(ctx, sendbudget.SmallBytes, sendbudget.SmallBytes)
	if err != nil {
		return sentNothing, err
	}
	return sentProgress, w.sendBatch(ctx, r, batch)
}

// readAndReserve reads the next events of watcher, and returns them with a reservation for their message. The
// reservation is nil if there are no events.
//
// It first reads with a limit of 0 bytes. If there are events, that fails with their size, so it
// reserves that much and reads again. A watch that waits for the send budget therefore holds no
// events in memory.
func (w *watch) readAndReserve(ctx context.Context, watcher query.Watcher) (*reservation, query.Batch, error) {
	var r *reservation
	for {
		maxBytes := 0 // enough to learn that there are no events, which is usual
		if r != nil {
			maxBytes = r.eventBytes()
		}

		batch, err := watcher.NextWithin(maxBytes)
		if err == nil && len(batch.Events) > 0 {
			return r, batch, nil
		}
		if r != nil {
			r.cancel()
		}
		if err == nil {
			return nil, batch, nil
		}

		tooLarge, isTooLarge := errors.AsType[*query.BudgetError](err)
		if !isTooLarge {
			return nil, query.Batch{}, err
		}

		needed := messageBytes(tooLarge.Bytes)
		r, err = w.reserve(ctx, needed, max(w.server.options.BatchBytes, needed))
		if err != nil {
			return nil, query.Batch{}, err
		}
	}
}

// sendBatch sends batch with the reservation r. It copies what it needs from batch before it sends, so that the
// events can be freed while it waits for the client.
func (w *watch) sendBatch(ctx context.Context, r *reservation, batch query.Batch) error {
	eventCount := len(batch.Events)
	sent := w.sentPosition
	u := lease.WatchUpdate{Events: batch.Events}
	if batch.More { // the last entry continues in the next batch
		w.unfinishedEntry = batch.Events[eventCount-1].Index
		u.Now = batch.Events[eventCount-1].At
	} else {
		w.unfinishedEntry = 0
		u.Position = w.position(batch.Index)
		u.Now = batch.Now
		sent = u.Position
	}

	data, err := sendbudget.Encode(wire.UpdateToProto(u))
	if err != nil {
		r.cancel()
		return err
	}

	if err := w.send(ctx, r, data); err != nil {
		return err
	}
	w.server.events.Add(float64(eventCount))
	w.sentPosition = sent
	return nil
}
