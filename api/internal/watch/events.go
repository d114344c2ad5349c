package watch

import (
	"context"
	"errors"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// A "position" is the point in the log from which a client can resume its watch. One log entry can have more events
// than fit into a message (batch.More). A message that ends within an entry has no position, because a client that
// resumed after that entry would miss the rest of it. A progress message has a position and no events.

// sentMessage is the kind of message that was sent.
type sentMessage uint8

const (
	sentNothing sentMessage = iota
	sentProgress
	sentEvents
)

// sendNext sends the next events of feed, or else a progress message if one is needed.
func (w *watch) sendNext(ctx context.Context, feed query.Watcher, progress *progressTimer) (sentMessage, error) {
	progressDue := progress.isDue()
	r, batch, err := w.readAndReserve(ctx, feed)
	if err != nil {
		return sentNothing, err
	}
	if len(batch.Events) > 0 {
		return sentEvents, w.sendBatch(ctx, r, batch)
	}

	// A position can be sent only between log entries. Send one if it is due, or if the client still
	// waits for the end of an entry.
	betweenEntries := !batch.More && batch.Index >= w.unfinishedEntry
	awaitsEndOfEntry := w.unfinishedEntry != noEntry
	needsPosition := progressDue || awaitsEndOfEntry
	if !betweenEntries || !needsPosition {
		return sentNothing, nil
	}

	r, err = w.reserve(ctx, sendbudget.SmallBytes, sendbudget.SmallBytes)
	if err != nil {
		return sentNothing, err
	}
	return sentProgress, w.sendBatch(ctx, r, batch)
}

// readAndReserve reads the next events of feed, and returns them with a reservation for their message. The
// reservation is nil if there are no events.
//
// It first reads with a limit of 0 bytes. If there are events, that fails with their size, so it
// reserves that much and reads again. A watch that waits for the send budget therefore holds no
// events in memory.
func (w *watch) readAndReserve(ctx context.Context, feed query.Watcher) (*reservation, query.Batch, error) {
	batch, readErr := feed.NextWithin(0)
	for readErr != nil {
		pending, hasPending := errors.AsType[*query.BudgetError](readErr)
		if !hasPending {
			return nil, query.Batch{}, readErr
		}
		r, err := w.reserveBatch(ctx, pending.Bytes)
		if err != nil {
			return nil, query.Batch{}, err
		}

		batch, readErr = feed.NextWithin(r.eventBytes())
		if readErr == nil && len(batch.Events) > 0 {
			return r, batch, nil
		}
		r.cancel()
	}
	return nil, batch, nil
}

// sendBatch sends batch with the reservation r. It copies what it needs from batch before it sends, so that the
// events can be freed while it waits for the client.
func (w *watch) sendBatch(ctx context.Context, r *reservation, batch query.Batch) error {
	eventCount := len(batch.Events)
	position := w.sentPosition
	u := lease.WatchUpdate{Events: batch.Events}
	if batch.More { // the last entry continues in the next batch
		w.unfinishedEntry = batch.Events[eventCount-1].Index
		u.Now = batch.Events[eventCount-1].At
	} else {
		w.unfinishedEntry = noEntry
		u.Position = w.position(batch.Index)
		u.Now = batch.Now
		position = u.Position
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
	w.sentPosition = position
	return nil
}
