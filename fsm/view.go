package fsm

import (
	"bytes"
	"fmt"

	"go.etcd.io/bbolt"

	"github.com/leasenode/leasenode/fsm/query"
	"github.com/leasenode/leasenode/lease"
)

// read flushes the write buffer and runs view in a read transaction. A view holds the transaction
// for one page, and never while it waits for anything.
func (f *FSM) read(view func(tx *bbolt.Tx, m meta) error) error {
	s, tx, m, err := f.begin()
	if err != nil {
		return err
	}
	defer f.endUse(s)
	defer func() { _ = tx.Rollback() }() // fails only if it was ended before
	return view(tx, m)
}

// begin begins a read transaction that sees all applied entries, and returns their meta. The caller
// has to end it and then to call [FSM.endUse].
func (f *FSM) begin() (s *stateFile, tx *bbolt.Tx, applied meta, err error) {
	var failed error
	err = f.change(func() error {
		if err := f.flushLocked(); err != nil {
			return err
		}
		if s, failed = f.use(); failed == nil {
			tx, failed = s.db.Begin(false)
			applied = f.applied.latest()
		}
		return nil
	})
	switch {
	case err != nil:
		return nil, nil, meta{}, err
	case failed != nil && s != nil:
		f.endUse(s)
		return nil, nil, meta{}, fmt.Errorf("beginning a transaction: %w", failed)
	case failed != nil:
		return nil, nil, meta{}, failed
	default:
		return s, tx, applied, nil
	}
}

// Get returns the record of key, which may be any text. Errors: [ErrClosed],
// [*CorruptStateError].
func (f *FSM) Get(key string) (query.View, error) {
	view := query.View{Record: lease.Record{Key: key}}
	m, err := f.lookUp([]string{key}, func(_ int, value []byte) error {
		if value == nil {
			return nil
		}
		return decodeReadable(&view.Record, string(value))
	})
	view.Now = m.now
	return view, err
}

// List returns a page of records. Errors: [ErrClosed], [*CorruptStateError].
func (f *FSM) List(q query.List) (query.ListView, error) {
	view := query.ListView{Next: q.After}
	err := f.read(func(tx *bbolt.Tx, m meta) error {
		view.Now, view.Index = m.now, m.index
		return fillList(&view, bucket(tx, recordsBucket).Cursor(), q)
	})
	return view, err
}

func fillList(v *query.ListView, cursor *bbolt.Cursor, q query.List) error {
	prefix := []byte(q.Prefix)
	key, value := seekAfter(cursor, []byte(max(q.Prefix, q.After)), q.After)
	page := page{limit: q.Limit, bytes: q.MaxBytes, examined: q.MaxExamined}
	var last []byte
	for ; key != nil && bytes.HasPrefix(key, prefix); key, value = cursor.Next() {
		record, size, err := selected(key, value, q.Selection, v.Now)
		if err != nil {
			return err
		}
		if !page.admits(size) {
			v.More = true
			break
		}
		if last = key; size > 0 {
			v.Records = append(v.Records, record)
		}
	}
	if last != nil {
		v.Next = string(last)
	}
	return nil
}

// seekAfter moves cursor to the first key from start on, or to the next one if that is after.
func seekAfter(cursor *bbolt.Cursor, start []byte, after string) (key, value []byte) {
	key, value = cursor.Seek(start)
	if after != "" && string(key) == after {
		return cursor.Next()
	}
	return key, value
}

// selected decodes a record. The size is 0 if the selection excludes it.
func selected(key, value []byte, selection lease.Selection, now lease.Instant) (lease.Record, int, error) {
	record := lease.Record{Key: string(key)}
	if selection == lease.HeldOnly {
		// Most keys may be free. For those it decodes only the end of the lease.
		r := &reader{in: string(value[:min(len(value), maxNumbersBytes)])}
		r.numbers(&record)
		if r.bad == nil && record.ExpiredAt(now) {
			return lease.Record{}, 0, nil
		}
	}
	if err := decodeReadable(&record, string(value)); err != nil {
		return lease.Record{}, 0, err
	}
	size := len(record.Key) + len(record.Owner)
	for name, value := range record.Attributes {
		size += len(name) + len(value)
	}
	return record, size, nil
}

// page has the bounds of a page and their use. A bound of 0 means no bound.
type page struct {
	limit, bytes, examined int
	items, size, seen      int
}

// admits reports whether an item of size bytes fits on the page, and counts it if so. An item of
// size 0 was only examined.
func (p *page) admits(size int) bool {
	switch {
	case p.limit > 0 && p.items >= p.limit,
		p.examined > 0 && p.seen >= p.examined,
		p.bytes > 0 && p.items > 0 && p.size+size > p.bytes:
		return false
	}
	p.seen++
	if size > 0 {
		p.items++
		p.size += size
	}
	return true
}
