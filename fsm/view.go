package fsm

import (
	"strings"

	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file serves reads of records: Get and List for the API, Idle for retiring unused keys, and the reads of
// the event log. [FSM.lookUp] gives a consistent view of given keys, and [FSM.read] one of the whole state.

// Get returns the record of key, without validating the key. Errors: [ErrClosed],
// [*CorruptStateError].
func (f *FSM) Get(key string) (query.View, error) {
	view := query.View{Record: lease.Record{Key: key}}
	err := f.lookUp([]string{key}, func(l lookup) (err error) {
		view.Now = l.meta.now
		view.Index = l.meta.index
		view.Record, err = l.record(key)
		return err
	})
	return view, err
}

// List returns a page of records. Errors: [ErrClosed], [*CorruptStateError].
func (f *FSM) List(q query.List) (query.ListView, error) {
	view := query.ListView{Next: q.After}
	err := f.read(func(tx *readTx) error {
		view.Now = tx.meta.now
		view.Index = tx.meta.index
		return fillList(&view, tx, q)
	})
	return view, err
}

// fillList adds the records that q selects to v, until the page is full.
func fillList(v *query.ListView, tx *readTx, q query.List) error {
	page := page{maxItems: q.Limit, maxBytes: q.MaxBytes, maxExamined: q.MaxExamined}
	for key, value := range tx.records(firstKeyOfPage(q.Prefix, q.After)) {
		if !strings.HasPrefix(key, q.Prefix) {
			break
		}
		record, size, err := tx.selected(key, value, q.Selection)
		if err != nil {
			return err
		}
		if !page.fits(size) {
			v.More = true
			break
		}

		page.count(size)
		v.Next = key
		if size != skippedSize {
			v.Records = append(v.Records, record)
		}
	}
	return nil
}

// firstKeyOfPage returns where the scan for a page begins: after the last key of the previous page, but not
// before the keys with prefix.
func firstKeyOfPage(prefix, after string) string { return max(prefix, keyAfter(after)) }

// skippedSize is the size of an item that was examined, but is not put on the page.
const skippedSize = 0

// selected decodes a record, and returns it with the size of its strings. If the selection excludes the record, the
// size is skippedSize.
func (tx *readTx) selected(key string, value []byte, selection lease.Selection) (lease.Record, int, error) {
	if selection == lease.HeldOnly {
		// Most keys may be free, so check the expiry first. tx.numbers() decodes only the numeric fields, while
		// tx.readable() adds the owner and the attributes.
		record, err := tx.numbers(key, value)
		if err != nil {
			return lease.Record{}, 0, err
		}
		if record.ExpiredAt(tx.meta.now) {
			return lease.Record{}, skippedSize, nil
		}
	}

	record, err := tx.readable(key, value)
	if err != nil {
		return lease.Record{}, 0, err
	}

	size := len(record.Key) + len(record.Owner)
	for name, value := range record.Attributes {
		size += len(name) + len(value)
	}
	return record, size, nil
}

// page tracks a page's usage against its limits. A limit of 0 means unlimited.
type page struct {
	// The limits on the number of items, on their total size, and on the number of examined items.
	maxItems, maxBytes, maxExamined int
	// The usage so far, in the same order.
	items, size, seen int
}

// fits reports whether an item of size bytes fits on the page. The first item may have any size.
func (p *page) fits(size int) bool {
	full := p.maxItems > 0 && p.items >= p.maxItems
	examinedEnough := p.maxExamined > 0 && p.seen >= p.maxExamined
	tooLarge := p.maxBytes > 0 && p.items > 0 && p.size+size > p.maxBytes
	return !full && !examinedEnough && !tooLarge
}

// count adds an item of size bytes to the usage. A skipped item counts only as examined.
func (p *page) count(size int) {
	p.seen++
	if size != skippedSize {
		p.items++
		p.size += size
	}
}

// Idle returns a page of keys that have been free for at least q.For. It omits keys on which Forget was called, whose
// records say which epochs are erased. Errors: [ErrClosed], [*CorruptStateError].
func (f *FSM) Idle(q query.Idle) (query.IdleView, error) {
	view := query.IdleView{Next: q.After}
	err := f.read(func(tx *readTx) error {
		for key, value := range tx.records(firstKeyOfPage(q.Prefix, q.After)) {
			if !strings.HasPrefix(key, q.Prefix) {
				break
			}
			if view.Examined == q.MaxExamined {
				view.More = true
				return nil
			}

			view.Examined++
			record, err := tx.numbers(key, value)
			if err != nil {
				return err
			}

			view.Next = record.Key
			if record.ExpiredAt(q.Now) && record.ForgottenAtEpoch == 0 && q.Now.Sub(record.LeaseUntil) >= q.For {
				view.Keys = append(view.Keys, query.IdleKey{Key: key, Since: record.LeaseUntil})
			}
		}
		return nil
	})
	return view, err
}

// eventLogState implements [eventlog.State], through which the event log finds the leases whose expiry it has
// to report to watchers.
type eventLogState struct{ fsm *FSM }

var _ eventlog.State = eventLogState{}

// Leases implements [eventlog.State]. It calls yield for each unexpired lease, and keeps only one record in
// memory at a time.
func (s eventLogState) Leases(yield func(eventlog.RecordChange)) (index uint64, now lease.Instant, err error) {
	err = s.fsm.read(func(tx *readTx) error {
		index, now = tx.meta.index, tx.meta.now
		for key, value := range tx.records("") {
			record, err := decodeNumbers(key, value)
			if err != nil {
				return err
			}
			sessionEnd, err := tx.sessionEnd(record.Session) // 0 for a standalone lease
			if err != nil {
				return err
			}
			if sessionEnd > now || !record.ExpiredAt(now) {
				yield(eventlog.RecordChange{After: &record, InSession: sessionEnd > now})
			}
		}
		return nil
	})
	return index, now, err
}

// Records implements [eventlog.State].
func (s eventLogState) Records(keys []string) (records []lease.Record, index uint64, err error) {
	records = make([]lease.Record, len(keys))
	err = s.fsm.lookUp(keys, func(l lookup) (err error) {
		index = l.meta.index
		for i := 0; i < len(keys) && err == nil; i++ {
			records[i], err = l.record(keys[i])
		}
		return err
	})
	return records, index, err
}

// Attached implements [eventlog.State].
func (s eventLogState) Attached(session lease.SessionID, after string, limit int) ([]string, error) {
	return s.fsm.attached(session, keyAfter(after), limit)
}
