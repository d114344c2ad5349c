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
	query query.List // for the next page; its After advances with each page
	// changes has the changes after the first page; nil if that is the only page.
	changes query.Watcher
}

// list sends the selected records and returns the log index of their state.
//
// The client may read slowly, so each page comes from a later state than the one before. To bring the keys listed so
// far up to date, each page is followed by their changes, taken from the event log:
//
//	page 1   keys a to m, at index 100
//	page 2   keys n to z, at index 107
//	change   key c again, because it was released at index 103
//	synced   the client now has all keys as of index 107
//
// The changes cannot all be sent at the end, because the event log of a large cluster covers only a few seconds. If a
// client is so slow that they are dropped between two pages, the listing fails. There is no limit on its total time,
// since only one page is in memory at once.
//
// Before a message is built, it needs a [reservation]. That consists of memory, and one of a few "slots", which limit
// how many messages are built at once. Sending the message frees both; otherwise the reservation must be canceled.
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
		if err != nil {
			return end.index, err
		}
		if end.synced { // the only page has already told the client that the listing is complete
			return end.index, nil
		}

		// There are several pages, so bring the keys of the earlier ones up to date. After the last page, sendChanges
		// may advance end.index, and a separate message tells the client that the listing is complete at that index.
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
	// Reserve for the largest possible page. Its strings take up to MaxBytes, unless a single record is larger.
	bytes := messageBytes(max(l.query.MaxBytes, maxRecordBytes) + l.query.Limit*recordOverhead)
	r, err := w.reserve(ctx, bytes, bytes) // the minimum and the maximum: a smaller reservation would not do
	if err != nil {
		return pageEnd{}, err
	}
	if l.changes != nil {
		// Fail early if the event log has dropped changes that this listing still needs.
		if err := l.changes.Check(); err != nil {
			r.cancel()
			return pageEnd{}, err
		}
	}

	update, end, err := l.read(ctx, r)
	nothingToSend := !end.synced && len(update.Records) == 0
	if err != nil || nothingToSend {
		r.cancel()
		return end, err
	}
	return end, w.sendListed(ctx, r, update)
}

// read builds the message for the next page, whose memory r has reserved. If that is the first of several pages, it
// also subscribes l.changes to the event log.
func (l *listing) read(ctx context.Context, r *reservation) (lease.WatchUpdate, pageEnd, error) {
	w := l.watch
	view, err := w.node.Backend().List(l.query)
	if err != nil {
		return lease.WatchUpdate{}, pageEnd{}, fmt.Errorf("%w: %w", err, lease.ErrUnavailable)
	}

	isFirstPage := l.changes == nil
	watchesOneKey := w.request.Key != ""
	end := pageEnd{index: view.Index, now: view.Now, last: watchesOneKey || !view.More}
	end.synced = end.last && isFirstPage
	l.query.After = view.Next
	update := lease.WatchUpdate{Synced: end.synced, Now: view.Now}
	for _, record := range view.Records {
		if !watchesOneKey || record.Key == w.request.Key {
			update.Records = append(update.Records, listed(record, view.Now))
		}
	}

	if !isFirstPage {
		return update, end, nil
	}

	// Events must continue from view.Index, so wait until the event log has reached it. The message is already built,
	// so let another watch use the slot during that wait.
	r.releaseSlot()
	if err := w.await(ctx, view.Index); err != nil {
		return update, end, err
	}
	if end.synced {
		update.Position = w.position(view.Index)
		return update, end, nil
	}

	// More pages follow. Renewals change the listed records too, even if the client does not want their events.
	all := w.selection
	all.Renewals = true
	l.changes, err = w.eventLog.Watch(all, view.Index)
	return update, end, err
}

// listed returns r as a listing shows it: without its session if the lease has expired.
//
// A session extends its leases without events. So a client must treat a record with a session as held, even
// after its LeaseUntil. Removing the session from an expired lease keeps the client from doing that.
func listed(r lease.Record, now lease.Instant) lease.Record {
	if r.ExpiredAt(now) {
		r.Session = 0
	}
	return r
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

// sendListed sends a part of a listing with the reservation r.
func (w *watch) sendListed(ctx context.Context, r *reservation, update lease.WatchUpdate) error {
	sent := update.Position // copied, so that the records can be freed while send waits for the client
	data, err := sendbudget.Encode(wire.UpdateToProto(update))
	if err != nil {
		r.cancel()
		return err
	}
	if err := w.send(ctx, r, data); err != nil {
		return err
	}
	w.sentPosition = sent
	return nil
}
