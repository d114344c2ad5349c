package watch

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/api/internal/sendbudget"
	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

const (
	// maxRecordBytes is the maximum size of a record's strings, and recordOverhead that of its
	// other fields.
	maxRecordBytes = lease.MaxKeyBytes + lease.MaxOwnerBytes + lease.MaxAttributeBytes
	recordOverhead = 66
)

// listing sends the current records to a client that has requested them before the events of its
// watch. [watch.list] describes how.
type listing struct {
	watch *watch
	query query.List
	// changes has the changes after the first page; nil if that is the only page.
	changes query.Watcher
}

// list sends the selected records and returns the log index of their state.
//
// Each page comes from a different state, because the client may read slowly. After each page, list
// therefore sends the event log's changes to the keys listed so far, which brings the listing up to
// the state of that page. The changes cannot wait until the end, because a large cluster retains
// only a few seconds of renewals.
//
// A listing may take any time if the client reads each page in time: it costs one page and an event
// log position. If the changes are no longer retained, it fails at the next page.
func (w *watch) list(ctx context.Context) (uint64, error) {
	o := w.server.options
	l := &listing{watch: w}
	l.query = query.List{
		Prefix:      w.request.Prefix,
		Selection:   w.request.Selection,
		Limit:       o.ListRecords,
		MaxBytes:    o.ListBytes,
		MaxExamined: o.ListExamined,
	}
	if w.request.Key != "" { // if the key exists, it is the first one with itself as the prefix
		l.query.Prefix = w.request.Key
		l.query.Limit = 1
		l.query.MaxBytes = maxRecordBytes
	}
	defer l.close()

	for {
		end, err := l.sendPage(ctx)
		if err != nil || end.synced {
			return end.index, err
		}
		if err := l.sendChanges(ctx, &end); err != nil {
			return 0, err
		}
		if end.last {
			return end.index, l.sendSynced(ctx, end)
		}
	}
}

func (l *listing) close() {
	if l.changes != nil {
		l.changes.Close()
	}
}

// pageEnd describes a page that was read.
type pageEnd struct {
	// index and now are the log index and the clock of the state from which it was read.
	index uint64
	now   lease.Instant
	// last is set if no page follows.
	last bool
	// synced is set if this was the only page, and marked the listing as complete.
	synced bool
}

// sendPage reads the next page and sends it.
func (l *listing) sendPage(ctx context.Context) (pageEnd, error) {
	w := l.watch
	bytes := messageBytes(max(l.query.MaxBytes, maxRecordBytes) + l.query.Limit*recordOverhead)
	r, err := w.reserve(ctx, bytes, bytes)
	if err != nil {
		return pageEnd{}, err
	}
	if l.changes != nil {
		if err := l.changes.Check(); err != nil {
			r.cancel()
			return pageEnd{}, err
		}
	}

	u, end, err := l.read(ctx, r)
	nothingToSend := !end.synced && len(u.Records) == 0
	if err != nil || nothingToSend {
		r.cancel()
		return end, err
	}
	return end, w.sendListed(ctx, r, u)
}

// read reads the next page for a message with the reservation r. After the first of several
// pages it begins to watch the changes.
func (l *listing) read(ctx context.Context, r *reservation) (lease.WatchUpdate, pageEnd, error) {
	w := l.watch
	view, err := w.node.Backend().List(l.query)
	if err != nil {
		return lease.WatchUpdate{}, pageEnd{}, fmt.Errorf("%w: %w", err, lease.ErrUnavailable)
	}

	end := pageEnd{index: view.Index, now: view.Now, last: w.request.Key != "" || !view.More}
	end.synced = end.last && l.changes == nil
	l.query.After = view.Next
	u := lease.WatchUpdate{Synced: end.synced, Now: view.Now}
	for _, record := range view.Records {
		if w.request.Key == "" || record.Key == w.request.Key {
			u.Records = append(u.Records, listed(record, view.Now))
		}
	}

	if l.changes != nil {
		return u, end, nil
	}

	// This is the first page. The event log may lag behind the state, so wait for it, and let other
	// watches build their messages meanwhile.
	r.releaseSlot()
	if err := w.await(ctx, view.Index); err != nil {
		return u, end, err
	}
	if end.synced {
		u.Position = w.position(view.Index)
		return u, end, nil
	}

	all := w.selection
	all.Renewals = true
	l.changes, err = w.events.Watch(all, view.Index)
	return u, end, err
}

// sendChanges sends the changes to the records listed so far, until the listing has reached the log
// index of page. It may send later changes too, unless page is the last one.
func (l *listing) sendChanges(ctx context.Context, page *pageEnd) error {
	for {
		if err := l.watch.await(ctx, page.index); err != nil {
			return err
		}
		r, batch, err := l.watch.next(ctx, l.changes)
		if err != nil {
			return err
		}

		index := batch.Index
		more := batch.More
		if err := l.sendEvents(ctx, r, batch.Events, page); err != nil {
			return err
		}
		if !more && index >= page.index {
			return nil
		}
	}
}

// sendEvents sends the records of the events. r is their reservation, which does not cover the
// attributes of renewed leases, so it may take further messages.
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

// changedRecords converts events to complete records until they fill that many bytes, and returns
// the remaining events. It may move the last page to a later index.
//
// It converts expiries too. The client cannot infer them, because a lease that was listed with a
// session can be detached from it without an event.
func (l *listing) changedRecords(
	events []lease.Event,
	bytes int,
	page *pageEnd,
) (u lease.WatchUpdate, rest []lease.Event, err error) {
	for i, e := range events {
		switch {
		case page.last && e.Index > page.index: // the watch sends it after the listing
			continue
		case !page.last && e.Record.Key > l.query.After: // a later page has it
			continue
		case e.Kind == lease.Retired: // a tombstone
			e.Record = lease.Record{Key: e.Record.Key}
		case e.Kind == lease.Renewed: // the event lacks the attributes, so take them from the state
			current, err := l.watch.node.Backend().Get(e.Record.Key)
			if err != nil {
				return lease.WatchUpdate{}, nil, fmt.Errorf("%w: %w", err, lease.ErrUnavailable)
			}
			if current.Record.Epoch != e.Record.Epoch {
				// The lease has been replaced since, and its attributes are gone. Skip the renewal, and extend the
				// listing so that it includes the replacement.
				if page.last {
					page.index = current.Index
					page.now = current.Now
				}
				continue
			}
			e.Record.Attributes = current.Record.Attributes
		}

		bytes -= recordBytes(e.Record)
		if bytes < 0 {
			return u, events[i:], nil
		}
		u.Records = append(u.Records, listed(e.Record, e.At))
		u.Now = e.At
	}
	return u, nil, nil
}

// listed returns r without its session if it has expired. Sessions extend leases without events, so
// the client cannot tell that from LeaseUntil at the end of a listing.
func listed(r lease.Record, now lease.Instant) lease.Record {
	if r.ExpiredAt(now) {
		r.Session = 0
	}
	return r
}

func recordBytes(r lease.Record) int {
	size := recordOverhead + len(r.Key) + len(r.Owner)
	for name, value := range r.Attributes {
		size += len(name) + len(value)
	}
	return size
}

// sendSynced marks the listing as complete.
func (l *listing) sendSynced(ctx context.Context, end pageEnd) error {
	r, err := l.watch.reserve(ctx, sendbudget.SmallBytes, sendbudget.SmallBytes)
	if err != nil {
		return err
	}
	return l.watch.sendListed(ctx, r, lease.WatchUpdate{
		Synced:   true,
		Position: l.watch.position(end.index),
		Now:      end.now,
	})
}

// sendListed sends a part of a listing with the reservation r. It does not refer to u while
// it waits for the client.
func (w *watch) sendListed(ctx context.Context, r *reservation, u lease.WatchUpdate) error {
	sent := u.Position
	data, err := sendbudget.Encode(wire.UpdateToProto(u))
	if err != nil {
		r.cancel()
		return err
	}
	if err := w.send(ctx, r, data); err != nil {
		return err
	}
	w.sent = sent
	return nil
}
