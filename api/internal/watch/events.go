package watch

import (
	"context"
	"errors"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file sends the events of a watch to its client.
//
// A message normally has a "position": the log index after which the client can resume the watch. But the events of one
// log entry can span several messages. A message that ends within an entry has no position, because a client that
// resumed after that entry would miss the rest of it:
//
//	message  events                     position
//	1        entry 7, half of entry 8   none      w.unfinishedEntry becomes 8
//	2        the rest of entry 8        8
//	3        none                       12        a "progress message": entries 9 to 12 had no events for this watch
//
// Before a message is built, it needs a "reservation" of memory from package sendbudget, which limits how much the node
// buffers for clients that read slowly.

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

	hasPosition := !batch.More && batch.Index >= w.unfinishedEntry // the feed is not within a log entry
	if !hasPosition {
		return sentNothing, nil
	}
	lastMessageHadPosition := w.unfinishedEntry == noEntry
	if lastMessageHadPosition && !progressDue {
		return sentNothing, nil
	}

	r, err = w.reserveSmall(ctx)
	if err != nil {
		return sentNothing, err
	}
	return sentProgress, w.sendBatch(ctx, r, batch)
}

// reserveSmall returns a reservation for a message without records or events.
func (w *watch) reserveSmall(ctx context.Context) (*reservation, error) {
	return w.reserve(ctx, sendbudget.SmallBytes, sendbudget.SmallBytes)
}

// readAndReserve reads the next events of feed, and returns them with a reservation for their message. The
// reservation is nil if there are no events.
//
// A watch must hold no events in memory while it waits for a reservation. So the first read has a limit of 0 bytes. If
// there are events, that read fails with a [query.BudgetError], which has their size. readAndReserve then reserves that
// size, and reads again.
func (w *watch) readAndReserve(ctx context.Context, feed query.Watcher) (*reservation, query.Batch, error) {
	batch, readErr := feed.NextWithin(0)
	for readErr != nil {
		needed, needsMemory := errors.AsType[*query.BudgetError](readErr)
		if !needsMemory {
			return nil, query.Batch{}, readErr
		}
		r, err := w.reserveBatch(ctx, needed.Bytes)
		if err != nil {
			return nil, query.Batch{}, err
		}

		batch, readErr = feed.NextWithin(r.eventBytes())
		if readErr == nil && len(batch.Events) > 0 {
			return r, batch, nil
		}
		r.cancel() // the read has failed again, or has found no events after all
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
