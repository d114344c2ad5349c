package fsm

import (
	"strings"

	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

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

func fillList(v *query.ListView, tx *readTx, q query.List) error {
	page := page{limit: q.Limit, bytes: q.MaxBytes, examined: q.MaxExamined}
	for key, value := range tx.records(max(q.Prefix, keyAfter(q.After))) {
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
		if size > 0 {
			v.Records = append(v.Records, record)
		}
	}
	return nil
}

// selected decodes a record. The size is 0 if the selection excludes it.
func (tx *readTx) selected(key string, value []byte, selection lease.Selection) (lease.Record, int, error) {
	if selection == lease.HeldOnly {
		// Most keys may be free, so decode only the expiry first.
		if record, err := tx.numbers(key, value); err != nil || record.ExpiredAt(tx.meta.now) {
			return lease.Record{}, 0, err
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
	limit, bytes, examined int
	// The usage so far, in the same order.
	items, size, seen int
}

// fits reports whether an item of size bytes fits on the page. The first item may have any size.
func (p *page) fits(size int) bool {
	full := p.limit > 0 && p.items >= p.limit
	examinedEnough := p.examined > 0 && p.seen >= p.examined
	tooLarge := p.bytes > 0 && p.items > 0 && p.size+size > p.bytes
	return !full && !examinedEnough && !tooLarge
}

// count adds an item of size bytes to the usage. An item of size 0 was only examined.
func (p *page) count(size int) {
	p.seen++
	if size > 0 {
		p.items++
		p.size += size
	}
}

// Idle returns a page of keys that have been idle for at least q.For and have no forgotten floor.
// Errors: [ErrClosed], [*CorruptStateError].
func (f *FSM) Idle(q query.Idle) (query.IdleView, error) {
	view := query.IdleView{Next: q.After}
	err := f.read(func(tx *readTx) error {
		for key, value := range tx.records(max(q.Prefix, keyAfter(q.After))) {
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

// eventLogState implements [eventlog.State].
type eventLogState struct{ fsm *FSM }

var _ eventlog.State = eventLogState{}

// Leases implements [eventlog.State]. It holds a read transaction, and no more than one
// record at a time.
func (s eventLogState) Leases(yield func(eventlog.RecordChange)) (index uint64, now lease.Instant, err error) {
	err = s.fsm.read(func(tx *readTx) error {
		index, now = tx.meta.index, tx.meta.now
		for key, value := range tx.records("") {
			record, err := decodeNumbers(key, value)
			if err != nil {
				return err
			}
			until, err := tx.sessionEnd(record.Session)
			if err != nil {
				return err
			}
			if until > now || !record.ExpiredAt(now) {
				yield(eventlog.RecordChange{After: &record, InSession: until > now})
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
