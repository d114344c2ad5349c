package fsm

import (
	"errors"
	"fmt"
	"slices"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file serves reads of records: Get and List for the API, Idle for the cleanup of unused keys, and the reads
// of the event log, which feeds watches.
//
// Each runs a callback on a consistent view of the state. [FSM.lookUp] is cheap, but covers only the keys that it is
// given. [FSM.read] can scan all keys. In both views, meta has the cluster clock (now) and the applied log index.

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

// DryRun returns the outcome that a renewal, release, eviction or retirement would have as of the last applied entry,
// and changes nothing. The outcome omits the lease's session, which decides only when the lease expires. It fails for
// any other mutation. Further errors: [ErrClosed], [*CorruptStateError], [*InvariantError].
func (f *FSM) DryRun(m protocol.Mutation) (outcome protocol.Outcome, err error) {
	if !slices.Contains([]lease.Op{lease.OpRenew, lease.OpRelease, lease.OpEvict, lease.OpRetire}, m.Op) {
		return protocol.Outcome{}, fmt.Errorf("dry run of %v: %w", m.Op, errors.ErrUnsupported)
	}
	m.Session = 0
	err = f.lookUp([]string{m.Key}, func(l lookup) error {
		current, err := l.withoutSession(m.Key)
		if err != nil {
			return err
		}
		// Without sessions, these rules read only the key's record and the metadata.
		b := newBatchState(priorState{}, l.meta, entry{})
		b.changedRecords[m.Key] = current
		outcome, err = b.mutate(m, 0)
		return err
	})
	return outcome, err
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
	for key, value := range tx.records(rowRange{prefix: q.Prefix, start: keyAfter(q.After)}) {
		selected, err := tx.isSelected(key, value, q.Selection)
		if err != nil {
			return err
		}
		if !selected {
			if page.isFull() {
				v.More = true
				break
			}
			page.countSkipped()
			v.Next = key
			continue
		}

		record, err := tx.fullRecord(key, value)
		if err != nil {
			return err
		}
		size := textBytes(record)
		if !page.fits(size) {
			v.More = true
			break
		}
		page.count(size)
		v.Records = append(v.Records, record)
		v.Next = key
	}
	return nil
}

// isSelected reports whether a record passes the filter. Most keys may be free, so it avoids decoding the full record.
func (tx *readTx) isSelected(key string, value []byte, filter lease.Selection) (bool, error) {
	if filter != lease.HeldOnly {
		return true, nil
	}
	record, err := tx.numericFields(key, value)
	if err != nil {
		return false, err
	}
	return !record.ExpiredAt(tx.meta.now), nil
}

// textBytes returns the size of the strings in a record.
func textBytes(record lease.Record) int {
	size := len(record.Key) + len(record.Owner)
	for name, value := range record.Attributes {
		size += len(name) + len(value)
	}
	return size
}

// page tracks a page's usage against its limits. A limit of 0 means unlimited.
type page struct {
	items, maxItems int // the items on the page
	size, maxBytes  int // their total size
	// examined also counts the skipped items. Its limit keeps a page with few matches from scanning for long.
	examined, maxExamined int
}

// fits reports whether an item of size bytes fits on the page. The first item may have any size.
func (p *page) fits(size int) bool {
	full := p.maxItems > 0 && p.items >= p.maxItems
	examinedEnough := p.maxExamined > 0 && p.examined >= p.maxExamined
	tooLarge := p.maxBytes > 0 && p.items > 0 && p.size+size > p.maxBytes
	return !full && !examinedEnough && !tooLarge
}

// isFull reports whether the page has reached a limit, so that not even an empty item fits.
func (p *page) isFull() bool { return !p.fits(0) }

// count adds an item of size bytes to the usage.
func (p *page) count(size int) {
	p.examined++
	p.items++
	p.size += size
}

// countSkipped adds an item that a filter keeps off the page.
func (p *page) countSkipped() { p.examined++ }

// Idle returns a page of keys that have been free for at least q.For, so that their records can be deleted. It omits
// those that are [lease.Record.Permanent]. Errors: [ErrClosed], [*CorruptStateError].
func (f *FSM) Idle(q query.Idle) (query.IdleView, error) {
	view := query.IdleView{Next: q.After}
	err := f.read(func(tx *readTx) error {
		for key, value := range tx.records(rowRange{prefix: q.Prefix, start: keyAfter(q.After)}) {
			if view.Examined == q.MaxExamined {
				view.More = true
				return nil
			}

			view.Examined++
			record, err := tx.numericFields(key, value)
			if err != nil {
				return err
			}

			established, err := isEstablished(q, record, value)
			if err != nil {
				return err
			}
			if established {
				view.Established++
			}

			view.Next = record.Key
			freeLongEnough := record.ExpiredAt(q.Now) && q.Now.Sub(record.LeaseUntil) >= q.For
			if !freeLongEnough {
				continue
			}
			record, err = tx.fullRecord(key, value) // with its attributes
			if err != nil {
				return err
			}
			if !record.Permanent() {
				view.Keys = append(view.Keys, query.IdleKey{Key: key, Since: record.LeaseUntil, Established: established})
			}
		}
		return nil
	})
	return view, err
}

// isEstablished applies q.EstablishedAfter to a record, whose encoding is value.
func isEstablished(q query.Idle, record lease.Record, value []byte) (bool, error) {
	if q.EstablishedAfter == 0 {
		return true, nil
	}
	s, err := decodeRecord(record.Key, string(value))
	if err != nil {
		return false, err
	}
	return min(q.Now, record.LeaseUntil).Sub(s.history[0].at) >= q.EstablishedAfter, nil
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
		for key, value := range tx.records(rowRange{}) {
			record, err := decodeNumbers(key, value)
			if err != nil {
				return err
			}
			sessionEnd, err := tx.sessionEnd(record.Session) // 0 for a standalone lease
			if err != nil {
				return err
			}
			inSession := sessionEnd > now
			if inSession || !record.ExpiredAt(now) {
				yield(eventlog.RecordChange{After: &record, InSession: inSession})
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
