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
	watch   *watch
	query   query.List    // for the next page; its After advances with each page
	changes query.Watcher // the events after the first page, if there are several
}

// list sends the selected records and returns the log index of their state.
//
// The client may read slowly, and only one page is in memory at a time. So each page comes from a later state than the
// one before. To bring the keys listed so far up to date, each page is followed by their changes, taken from the event
// log:
//
//	page 1   keys a to m, at index 100
//	page 2   keys n to z, at index 107
//	change   key c again, because it was released at index 103
//	synced   the client now has all keys as of index 107
//
// The changes cannot all wait until the end, because the event log of a large cluster covers only a few seconds. The
// listing has no time limit, but it fails if the event log drops needed changes between two pages.
func (w *watch) list(ctx context.Context) (uint64, error) {
	l := newListing(w)
	defer l.close()
	page, err := l.sendPage(ctx, l.buildFirstPage)
	if err != nil {
		return 0, err
	}
	if page.last { // the only page is also marked as synced
		return page.index, nil
	}

	for !page.last {
		if err := l.catchUpListedKeys(ctx, page); err != nil {
			return 0, err
		}
		page, err = l.sendPage(ctx, l.buildLaterPage)
		if err != nil {
			return 0, err
		}
	}
	end, err := l.catchUpAllKeys(ctx, page)
	if err != nil {
		return 0, err
	}
	return end.index, l.sendSynced(ctx, end)
}

func newListing(w *watch) *listing {
	o := w.server.options
	l := &listing{watch: w}
	l.query = query.List{
		Prefix:      w.request.Prefix,
		Selection:   w.request.Selection,
		Limit:       o.ListRecords,
		MaxBytes:    o.ListBytes,
		MaxExamined: o.ListExamined,
	}
	if w.request.Key != "" {
		// To find one key, use it as the prefix and read one record. If the key exists, it sorts first.
		l.query.Prefix = w.request.Key
		l.query.Limit = 1
		l.query.MaxBytes = maxRecordBytes
	}
	return l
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
	last  bool // no page follows
}

// pageBuilder returns the message for a page. It neither sends nor cancels the reservation.
type pageBuilder func(context.Context, *reservation) (lease.WatchUpdate, pageEnd, error)

// sendPage builds a page and sends it.
//
// Every message first needs a [reservation], which limits the node's memory. It consists of bytes from the send budget,
// and one of a few "slots", which limit how many messages are built at once. Sending the message frees both. If the
// message is not sent, the reservation must be canceled.
func (l *listing) sendPage(ctx context.Context, build pageBuilder) (pageEnd, error) {
	r, err := l.reservePage(ctx)
	if err != nil {
		return pageEnd{}, err
	}
	update, page, err := build(ctx, r)
	if err != nil {
		r.cancel()
		return pageEnd{}, err
	}
	return page, l.watch.sendListed(ctx, r, update)
}

// buildFirstPage marks the page as synced if it is the only one, and otherwise subscribes to the changes after it.
func (l *listing) buildFirstPage(ctx context.Context, r *reservation) (lease.WatchUpdate, pageEnd, error) {
	update, page, err := l.nextPage()
	if err != nil {
		return update, page, err
	}

	// Events must continue from page.index, so wait until the event log has reached it. The message is already built,
	// so let another watch use the slot during that wait.
	r.releaseSlot()
	if err := l.watch.await(ctx, page.index); err != nil {
		return update, page, err
	}

	if page.last {
		update.Synced = true
		update.Position = l.watch.position(page.index)
		return update, page, nil
	}
	return update, page, l.subscribe(page.index)
}

// subscribe starts to collect the changes after index.
func (l *listing) subscribe(index uint64) (err error) {
	filter := l.watch.selection
	filter.Renewals = true // renewals change the listed records, even if the client has not asked for them
	l.changes, err = l.watch.eventLog.Watch(filter, index)
	return err
}

// buildLaterPage fails early if the event log has dropped changes that this listing still needs.
func (l *listing) buildLaterPage(context.Context, *reservation) (lease.WatchUpdate, pageEnd, error) {
	if err := l.changes.Check(); err != nil {
		return lease.WatchUpdate{}, pageEnd{}, err
	}
	return l.nextPage()
}

// reservePage reserves for the largest possible page. Its strings take up to MaxBytes, unless one record is larger.
func (l *listing) reservePage(ctx context.Context) (*reservation, error) {
	bytes := messageBytes(max(l.query.MaxBytes, maxRecordBytes) + l.query.Limit*recordOverhead)
	return l.watch.reserve(ctx, bytes, bytes) // the minimum and the maximum: a smaller reservation would not do
}

// nextPage reads a page from the state, and moves the query past it.
func (l *listing) nextPage() (lease.WatchUpdate, pageEnd, error) {
	view, err := l.watch.node.Backend().List(l.query)
	if err != nil {
		return lease.WatchUpdate{}, pageEnd{}, fmt.Errorf("%w: %w", err, lease.ErrUnavailable)
	}
	l.query.After = view.Next

	watchesOneKey := l.watch.request.Key != ""
	update := lease.WatchUpdate{Now: view.Now}
	for _, record := range view.Records {
		if !watchesOneKey || record.Key == l.watch.request.Key {
			update.Records = append(update.Records, listed(record, view.Now))
		}
	}
	return update, pageEnd{index: view.Index, now: view.Now, last: watchesOneKey || !view.More}, nil
}

// listed returns r as a listing shows it: without its session if the lease has expired.
//
// A session extends its leases without events, so a client treats any record with a session as held, even after its
// LeaseUntil. With its session, an expired lease would therefore look held.
func listed(r lease.Record, now lease.Instant) lease.Record {
	if r.ExpiredAt(now) {
		r.Session = 0
	}
	return r
}

// sendSynced marks the listing as complete.
func (l *listing) sendSynced(ctx context.Context, end pageEnd) error {
	r, err := l.watch.reserveSmall(ctx)
	if err != nil {
		return err
	}
	return l.watch.sendListed(ctx, r, lease.WatchUpdate{
		Synced:   true,
		Position: l.watch.position(end.index),
		Now:      end.now,
	})
}

// sendListed sends a part of a listing with the reservation r. If there is nothing to send, it cancels r.
func (w *watch) sendListed(ctx context.Context, r *reservation, update lease.WatchUpdate) error {
	if len(update.Records) == 0 && !update.Synced {
		r.cancel()
		return nil
	}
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
