package watch

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// sendChanges brings the records listed so far up to date with page: if one has changed since it was sent, the client
// gets the whole record again. It returns the state that the listing has reached, which may be later than page.
func (l *listing) sendChanges(ctx context.Context, page pageEnd) (pageEnd, error) {
	c := catchUp{watch: l.watch, changes: l.changes, lastListedKey: l.query.After, target: page}
	err := c.run(ctx)
	return c.target, err
}

// catchUp sends the changes that follow one page of a listing.
type catchUp struct {
	watch         *watch
	changes       query.Watcher
	lastListedKey string
	// target is the state to reach. After the last page, the client must have exactly that state. After the others,
	// later changes do no harm. Only extendTo changes it.
	target pageEnd
}

func (c *catchUp) run(ctx context.Context) error {
	for {
		// The event log can lag behind the state from which the page was read, so wait for it.
		if err := c.watch.await(ctx, c.target.index); err != nil {
			return err
		}
		r, batch, err := c.watch.readAndReserve(ctx, c.changes)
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
		if err := c.watch.sendRecords(ctx, r, update); err != nil {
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
		if c.isSentLater(e) {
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
			if current.Record.Epoch != record.Epoch { // they are gone, but a later event has the key's new record
				c.extendTo(current.Index, current.Now)
				continue
			}
			record.Attributes = current.Record.Attributes
		}

		bytesLeft -= recordBytes(record)
		if bytesLeft < 0 {
			return u, events[i:], nil
		}
		// This includes expiries, which the client could not work out itself for a lease with a session.
		u.Records = append(u.Records, listed(record, e.At))
		u.Now = e.At
	}
	return u, nil, nil
}

// isSentLater reports whether the client gets the change e in another way.
func (c *catchUp) isSentLater(e lease.Event) bool {
	if c.target.last {
		return e.Index > c.target.index // as an event, after the listing
	}
	return e.Record.Key > c.lastListedKey // on a later page
}

// extendTo keeps the listing from ending before index. If another page follows, that one ensures it.
func (c *catchUp) extendTo(index uint64, now lease.Instant) {
	if c.target.last {
		c.target.index = index
		c.target.now = now
	}
}

func recordBytes(r lease.Record) int {
	size := recordOverhead + len(r.Key) + len(r.Owner)
	for name, value := range r.Attributes {
		size += len(name) + len(value)
	}
	return size
}
