package watch

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// A listing reads each page from a later state than the one before. If key c was listed at index 100, and the next page
// is read at 107, a release of c at 103 is in neither. So after each page, the listing "catches up": it reads the event
// log, and sends the whole record of each changed key again.

// catchUpListedKeys runs after each page but the last. It brings the keys listed so far up to at least page.index.
func (l *listing) catchUpListedKeys(ctx context.Context, page pageEnd) error {
	c := catchUp{watch: l.watch, changes: l.changes, target: page}
	c.skip = func(e lease.Event) bool { return e.Record.Key > l.query.After } // a later page has that key
	c.postponeEnd = func(uint64, lease.Instant) {}                            // the next page is later anyway
	return c.run(ctx)
}

// catchUpAllKeys runs after the last page. It brings all keys to exactly one log index, and returns that state. The
// index is page.index, unless [catchUp.buildUpdate] has to postpone the end of the listing.
func (l *listing) catchUpAllKeys(ctx context.Context, page pageEnd) (pageEnd, error) {
	c := catchUp{watch: l.watch, changes: l.changes, target: page}
	c.skip = func(e lease.Event) bool { return e.Index > c.target.index } // sent as an event after the listing
	c.postponeEnd = func(index uint64, now lease.Instant) {
		c.target.index = index
		c.target.now = now
	}
	err := c.run(ctx)
	return c.target, err
}

// catchUp sends the changes that follow one page of a listing.
type catchUp struct {
	watch   *watch
	changes query.Watcher
	target  pageEnd // the state to reach

	// skip reports whether the client gets a change in another way.
	skip func(lease.Event) bool
	// postponeEnd makes sure that the listing does not end before the given index.
	postponeEnd func(index uint64, now lease.Instant)
}

func (c *catchUp) run(ctx context.Context) error {
	for {
		// The event log can lag behind the state from which the page was read, so wait for it.
		if err := c.watch.await(ctx, c.target.index); err != nil {
			return err
		}
		r, batch, err := c.watch.readAndReserve(ctx, c.changes) // r is nil if there are no events
		if err != nil {
			return err
		}

		// Copy these, so that the events can be freed while sendEvents waits for the client.
		index := batch.Index
		entryContinues := batch.More
		if len(batch.Events) > 0 {
			if err := c.sendEvents(ctx, r, batch.Events); err != nil {
				return err
			}
		}
		if !entryContinues && index >= c.target.index {
			return nil
		}
	}
}

// sendEvents sends the complete record of each event. r is the memory for the first message. More may be needed,
// because r was sized for the events, and the event of a renewal lacks the record's attributes.
func (c *catchUp) sendEvents(ctx context.Context, r *reservation, events []lease.Event) error {
	for {
		update, rest, err := c.buildUpdate(events, r.eventBytes())
		if err != nil {
			r.cancel()
			return err
		}
		if err := c.watch.sendListed(ctx, r, update); err != nil {
			return err
		}
		if len(rest) == 0 {
			return nil
		}

		events = rest
		r, err = c.watch.reserveBatch(ctx, maxRecordBytes+recordOverhead)
		if err != nil {
			return err
		}
	}
}

// buildUpdate converts events to complete records until bytesLeft is used up, and returns the remaining events.
func (c *catchUp) buildUpdate(
	events []lease.Event, bytesLeft int,
) (u lease.WatchUpdate, rest []lease.Event, err error) {
	for i, e := range events {
		if c.skip(e) {
			continue
		}

		record := e.Record
		switch e.Kind {
		case lease.Retired: // a record with only a key tells the client to delete it
			record = lease.Record{Key: record.Key}
		case lease.Renewed: // the event lacks the attributes, so take them from the state
			current, err := c.watch.node.Backend().Get(record.Key)
			if err != nil {
				return lease.WatchUpdate{}, nil, fmt.Errorf("%w: %w", err, lease.ErrUnavailable)
			}
			if current.Record.Epoch != record.Epoch {
				// The renewed lease has been replaced since, so its attributes are gone. Skip the renewal, and let
				// the listing continue until it includes the event with the key's new record.
				c.postponeEnd(current.Index, current.Now)
				continue
			}
			record.Attributes = current.Record.Attributes
		}

		bytesLeft -= recordBytes(record)
		if bytesLeft < 0 {
			return u, events[i:], nil
		}
		// The record of an expiry is sent too. A session extends its leases without events, so the client cannot
		// work out when they expire.
		u.Records = append(u.Records, listed(record, e.At))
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
