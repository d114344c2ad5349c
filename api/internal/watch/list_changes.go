package watch

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/lease"
)

// This file keeps a listing up to date while its pages are sent. If a record changes after its page was sent,
// the client gets the whole record again. [watch.list] calls sendChanges after each page, and has an example.
//
// The functions here use this state:
//
//	l.changes      reads the events since the first page
//	l.query.After  the last key that has been listed
//	page.index     the log index of the state from which the latest page was read
//	page.last      no page follows, so the listing must end as the exact state at page.index
//
// A [reservation] is the memory for one message. It must be either sent or canceled.

// sendChanges sends the changes to the records listed so far, until the listing has reached the log
// index of page. It may send later changes too, unless page is the last one.
func (l *listing) sendChanges(ctx context.Context, page *pageEnd) error {
	for {
		// The event log can lag behind the state from which the page was read, so wait for it.
		if err := l.watch.await(ctx, page.index); err != nil {
			return err
		}
		r, batch, err := l.watch.readAndReserve(ctx, l.changes)
		if err != nil {
			return err
		}

		// Copy these, so that the events can be freed while sendEvents waits for the client.
		index := batch.Index
		entryContinues := batch.More
		if err := l.sendEvents(ctx, r, batch.Events, page); err != nil {
			return err
		}
		if !entryContinues && index >= page.index {
			return nil
		}
	}
}

// sendEvents sends the complete record of each event, and uses r for the first message. It may need more messages,
// because r was sized for the events, and the event of a renewal lacks the record's attributes.
func (l *listing) sendEvents(ctx context.Context, r *reservation, events []lease.Event, page *pageEnd) error {
	for len(events) > 0 {
		if r == nil {
			needed := messageBytes(maxRecordBytes + recordOverhead)
			var err error
			r, err = l.watch.reserve(ctx, needed, max(needed, l.watch.server.options.BatchBytes))
			if err != nil {
				return err
			}
		}

		update, rest, err := l.changedRecords(events, r.eventBytes(), page)
		events = rest
		if len(update.Records) > 0 {
			err = l.watch.sendListed(ctx, r, update)
		} else {
			r.cancel()
		}
		if err != nil {
			return err
		}
		r = nil // each message needs its own reservation
	}
	return nil
}

// changedRecords converts events to complete records until bytesLeft is used up, and returns the remaining
// events. If page is the last one, it may advance page.index, which makes sendChanges continue up to there.
//
// An expiry is sent as a record too, from which listed() removes the session. The client treats any record with a
// session as held, whatever its LeaseUntil, so it could not work out the expiry itself.
func (l *listing) changedRecords(
	events []lease.Event,
	bytesLeft int,
	page *pageEnd,
) (u lease.WatchUpdate, rest []lease.Event, err error) {
	for i, e := range events {
		switch {
		case page.last && e.Index > page.index: // the watch sends it after the listing
			continue
		case !page.last && e.Record.Key > l.query.After: // a later page has it
			continue
		case e.Kind == lease.Retired: // a record with only a key tells the client to delete it
			e.Record = lease.Record{Key: e.Record.Key}
		case e.Kind == lease.Renewed: // the event lacks the attributes, so take them from the state
			current, err := l.watch.node.Backend().Get(e.Record.Key)
			if err != nil {
				return lease.WatchUpdate{}, nil, fmt.Errorf("%w: %w", err, lease.ErrUnavailable)
			}
			if current.Record.Epoch != e.Record.Epoch {
				// The key has another epoch by now, so the attributes of the renewed lease are gone. Skip the renewal:
				// a later event has the key's new record. On the last page, move the end of the listing so that it
				// includes that event.
				if page.last {
					page.index = current.Index
					page.now = current.Now
				}
				continue
			}
			e.Record.Attributes = current.Record.Attributes
		}

		bytesLeft -= recordBytes(e.Record)
		if bytesLeft < 0 {
			return u, events[i:], nil
		}
		u.Records = append(u.Records, listed(e.Record, e.At))
		u.Now = e.At
	}
	return u, nil, nil
}

func recordBytes(r lease.Record) int {
	size := recordOverhead + len(r.Key) + len(r.Owner)
	for name, value := range r.Attributes {
		size += len(name) + len(value)
	}
	return size
}
