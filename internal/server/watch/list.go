package watch

import (
	"context"
	"fmt"

	"github.com/leasenode/leasenode/internal/rpc/wire"
	"github.com/leasenode/leasenode/internal/server/sendbudget"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

const (
	// maxRecordBytes is the maximum size of a record's strings, and recordOverhead that of its
	// other fields.
	maxRecordBytes = lease.MaxKeyBytes + lease.MaxOwnerBytes + lease.MaxAttributeBytes
	recordOverhead = 56
)

// listing is a listing that is being sent.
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
	l := &listing{watch: w, query: query.List{Prefix: w.request.Prefix, Selection: w.request.Selection, Limit: o.ListRecords, MaxBytes: o.ListBytes, MaxExamined: o.ListExamined}}
	if w.request.Key != "" { // the first key with that prefix
		l.query.Prefix, l.query.Limit, l.query.MaxBytes = w.request.Key, 1, maxRecordBytes
	}
	defer l.close()
	for {
		end, err := l.sendPage(ctx)
		if err != nil || end.synced {
			return end.index, err
		}
		if err := l.sendChanges(ctx, end); err != nil {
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
	index uint64
	now   lease.Instant
	last  bool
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
	if err != nil || !end.synced && len(u.Records) == 0 {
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
	u := lease.WatchUpdate{Synced: end.synced}
	for _, record := range view.Records {
		if w.request.Key == "" || record.Key == w.request.Key {
			u.Records = append(u.Records, record)
		}
	}
	if l.changes != nil {
		return u, end, nil
	}
	r.releaseSlot() // the event log may lag behind the state
	if err := w.await(ctx, view.Index); err != nil {
		return u, end, err
	}
	if end.synced {
		u.Position, u.Now = w.position(view.Index), view.Now
		return u, end, nil
	}
	all := w.selection
	all.Renewals = true
	l.changes, err = w.events.Watch(all, view.Index)
	return u, end, err
}

// sendChanges sends the records that have changed up to the page, or later unless it is the last.
func (l *listing) sendChanges(ctx context.Context, page pageEnd) error {
	w, index := l.watch, page.index
	if err := w.await(ctx, index); err != nil {
		return err
	}
	for {
		r, batch, err := w.next(ctx, l.changes)
		if err != nil {
			return err
		}
		u := lease.WatchUpdate{}
		for _, e := range batch.Events {
			switch {
			case page.last && e.Index > index || e.Kind == lease.Expired:
			case !page.last && e.Record.Key > l.query.After: // a later page has it
			case e.Kind == lease.Retired: // a tombstone
				u.Records = append(u.Records, lease.Record{Key: e.Record.Key})
			default:
				u.Records = append(u.Records, e.Record)
			}
		}
		done := !batch.More && batch.Index >= index
		switch {
		case len(u.Records) > 0:
			if err := w.sendListed(ctx, r, u); err != nil {
				return err
			}
		case r != nil:
			r.cancel()
		}
		if done {
			return nil
		}
	}
}

// sendSynced marks the listing as complete.
func (l *listing) sendSynced(ctx context.Context, end pageEnd) error {
	r, err := l.watch.reserve(ctx, sendbudget.SmallBytes, sendbudget.SmallBytes)
	if err != nil {
		return err
	}
	return l.watch.sendListed(ctx, r, lease.WatchUpdate{Synced: true, Position: l.watch.position(end.index), Now: end.now})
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
