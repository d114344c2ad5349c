package fsm

import (
	"strings"

	"github.com/leasenode/leasenode/internal/state/query"
)

// This file serves pages of history. Each record holds the recent operations of its own key.
//
// The history of all keys is a list of references in log order, which [mergedHistory] reads. For example, a reference
// says that operation 2 of log entry 70 was on the key "acme". The details are looked up in the record of "acme".
// If that has dropped the operation meanwhile, it is skipped.

// History returns a page of the history of q.Key or, if that is empty, of all keys. Errors: [ErrClosed],
// [*CorruptStateError].
func (f *FSM) History(q query.History) (query.HistoryView, error) {
	h := historyPage{
		prefix:   q.Prefix,
		maxItems: q.Limit, maxBytes: q.MaxBytes,
		view: query.HistoryView{Next: q.After},
	}
	err := f.read(func(tx *readTx) error {
		if q.Key == "" {
			h.maxExamined = f.limits.HistoryExamined
			return h.fillFromAll(tx, q.After)
		}
		s, err := findRecord(tx, q.Key)
		if err != nil {
			return err
		}
		if s == nil { // an unknown key has an empty history
			return nil
		}
		h.fillFromKey(s, q.After)
		return nil
	})
	return h.view, err
}

// historyPage is a page of history that is being filled.
type historyPage struct {
	page // the limits, and how much of them is used
	// view is the result. view.More is set once the page is full, and the next page begins after view.Next.
	view query.HistoryView
	// prefix filters the history of all keys.
	prefix string
}

// findRecord returns the stored record of key, or nil if there is none.
func findRecord(tx *readTx, key string) (*stored, error) {
	value, err := tx.value(recordsBucket, key)
	if value == nil {
		return nil, err
	}
	return decodeRecord(key, string(value))
}

// fillFromKey fills the page from the history in one record.
func (h *historyPage) fillFromKey(s *stored, after query.OpPosition) {
	for o := range s.operations {
		if !after.Before(o.position) {
			continue
		}
		h.add(s.record.Key, o)
		if h.view.More {
			return
		}
	}
}

// add adds o to the page. If it does not fit, it sets More instead.
func (h *historyPage) add(key string, o operation) {
	size := len(key) + len(o.owner) + len(o.by)
	if !h.fits(size) {
		h.view.More = true
		return
	}
	h.count(size)
	h.view.Entries = append(h.view.Entries, o.entryOf(key))
	h.view.Next = o.position
}

// skip moves past an operation that is not shown. If the page is full, it sets More instead.
func (h *historyPage) skip(position query.OpPosition) {
	if h.isFull() {
		h.view.More = true
		return
	}
	h.countSkipped()
	h.view.Next = position
}

// fillFromAll fills the page from the history of all keys.
func (h *historyPage) fillFromAll(tx *readTx, after query.OpPosition) error {
	merged, err := newMergedHistory(tx.file, after)
	if err != nil {
		return err
	}

	cache := recordCache{}
	for !merged.atEnd() && !h.view.More {
		position, ref, err := merged.next()
		if err != nil {
			return err
		}
		if !strings.HasPrefix(ref.key, h.prefix) {
			h.skip(position)
			continue
		}

		o, found, err := cache.resolve(tx, ref, position)
		if err != nil {
			return err
		}
		if found {
			h.add(ref.key, o)
		} else {
			h.skip(position)
		}
	}
	return nil
}

// recordCache holds the records that were decoded for one page, by key. That of a retired key is nil.
type recordCache map[string]*stored

// resolve returns the operation to which ref refers, or false if its key no longer has it in its history.
func (c recordCache) resolve(
	tx *readTx, ref operationRef, position query.OpPosition,
) (o operation, ok bool, err error) {
	if ref.retired != nil { // retiring a key deletes its record, so this reference has the details itself
		o = *ref.retired
		o.position = position
		return o, true, nil
	}

	s, cached := c[ref.key]
	if !cached {
		s, err = findRecord(tx, ref.key)
		if err != nil {
			return operation{}, false, err
		}
		c[ref.key] = s
	}
	if s == nil {
		return operation{}, false, nil
	}
	o, ok = s.at(position)
	return o, ok, nil
}
