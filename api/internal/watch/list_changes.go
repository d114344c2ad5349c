package watch

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// A watch can begin with a "listing" of all current records, which is sent in pages. The state keeps changing
// meanwhile, so the earlier pages go out of date. After each page, the listing therefore "catches up": it reads the
// changes from the event log, and sends the record of each changed key again. For example:
//
//	log index 100  Page 1 is read, and lists key c as held.
//	log index 103  c is released.
//	log index 107  Page 2 is read, and does not include c. The catch-up sends c again, as released.

// catchUpListedKeys runs after each page but the last. It brings the keys listed so far up to at least page.index.
func (l *listing) catchUpListedKeys(ctx context.Context, page pageEnd) error {
	c := catchUp{watch: l.watch, changes: l.changes, target: page, lastListedKey: l.query.After}
	return c.run(ctx)
}

// catchUpAllKeys runs after the last page. It brings all keys to exactly one log index, at which the listing ends, and
// returns that index and its time. The index is page.index, unless [catchUp.postponeEnd] moves it.
func (l *listing) catchUpAllKeys(ctx context.Context, page pageEnd) (pageEnd, error) {
	c := catchUp{watch: l.watch, changes: l.changes, target: page, afterLastPage: true}
	err := c.run(ctx)
	return c.target, err
}

// catchUp sends the changes that follow one page of a listing.
type catchUp struct {
	watch   *watch
	changes query.Watcher // reads the event log
	target  pageEnd       // has the log index to reach

	afterLastPage bool
	lastListedKey string // where the next page continues; unused after the last page
}

// isSentLater reports whether the catch-up can skip e, because the client learns of that change later anyway.
func (c *catchUp) isSentLater(e lease.Event) bool {
	if c.afterLastPage {
		return e.Index > c.target.index // the watch sends it as an ordinary event, after the listing
	}
	return e.Record.Key > c.lastListedKey // a later page has that key
}

// postponeEnd makes sure that the listing does not end before index, a log index that has already been applied. If
// another page follows, that page is read at index or later, so there is nothing to do.
func (c *catchUp) postponeEnd(index uint64, now lease.Instant) {
	if c.afterLastPage {
		c.target.index = index
		c.target.now = now
	}
}

// run sends changes until it has reached c.target.index.
func (c *catchUp) run(ctx context.Context) error {
	for {
		// The event log can lag behind the state from which the page was read, so wait for it.
		if err := c.watch.await(ctx, c.target.index); err != nil {
			return err
		}
		// r reserves memory for the message that sends the batch. It is nil if there are no events.
		r, batch, err := c.watch.readAndReserve(ctx, c.changes)
		if err != nil {
			return err
		}

		// Copy these, so that the events can be freed while sendEvents waits for the client.
		index := batch.Index
		entryContinues := batch.More // the next batch has more events of the same log entry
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

// sendEvents sends the complete record for each event. r reserves enough memory for the events, but the records can be
// larger, because the event of a renewal omits the lease's attributes. The records that do not fit go into further
// messages, each with a new reservation.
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
		if c.isSentLater(e) {
			continue
		}

		record, superseded, err := c.completeRecord(e)
		if err != nil {
			return lease.WatchUpdate{}, nil, err
		}
		if superseded {
			continue
		}

		bytesLeft -= recordBytes(record)
		if bytesLeft < 0 {
			return u, events[i:], nil
		}
		u.Records = append(u.Records, listed(record, e.At))
		u.Now = e.At
	}
	return u, nil, nil
}

// completeRecord returns the record to send for e. Even an expiry is sent, because a session extends its leases without
// events, so the client cannot work out by itself when a lease expires.
//
// superseded means that e is the renewal of a lease that has been replaced since, and whose attributes are gone. The
// listing is then extended to the current state, so that it includes the replacement instead.
func (c *catchUp) completeRecord(e lease.Event) (record lease.Record, superseded bool, err error) {
	switch e.Kind {
	case lease.Retired: // a record with only a key tells the client to delete it
		return lease.Record{Key: e.Record.Key}, false, nil
	case lease.Renewed: // the event lacks the attributes, so take them from the state
		current, err := c.watch.node.Backend().Get(e.Record.Key)
		if err != nil {
			return lease.Record{}, false, fmt.Errorf("%w: %w", err, lease.ErrUnavailable)
		}
		if current.Record.Epoch != e.Record.Epoch {
			c.postponeEnd(current.Index, current.Now)
			return lease.Record{}, true, nil
		}
		record = e.Record
		record.Attributes = current.Record.Attributes
		return record, false, nil
	default:
		return e.Record, false, nil
	}
}

func recordBytes(r lease.Record) int {
	size := recordOverhead + len(r.Key) + len(r.Owner)
	for name, value := range r.Attributes {
		size += len(name) + len(value)
	}
	return size
}
