package fsm

import (
	"encoding/binary"
	"strings"

	"github.com/leasenode/leasenode/internal/state/query"
)

// This file serves pages of history. Each record holds the recent operations of its own key.
//
// The history of all keys comes from two "indexes" in the state file: renewals, and lifecycle for all other
// operations. Each maps a log index to a list of references. An [operationRef] names only a key and an ordinal, so
// the operation itself is looked up in the record of that key. If the record has dropped it meanwhile, it is
// skipped.

// History returns a page of the history of q.Key or, if that is empty, of all keys. Errors: [ErrClosed],
// [*CorruptStateError].
func (f *FSM) History(q query.History) (query.HistoryView, error) {
	h := historyPage{
		prefix: q.Prefix,
		page:   page{maxItems: q.Limit, maxBytes: q.MaxBytes},
		view:   query.HistoryView{Next: q.After},
	}
	err := f.read(func(tx *readTx) error {
		if q.Key == "" {
			h.maxExamined = f.limits.HistoryExamined
			return h.fillFromAll(tx)
		}
		s, err := findRecord(tx, q.Key)
		if err != nil {
			return err
		}
		if s == nil { // an unknown key has an empty history
			return nil
		}
		h.fillFromKey(s)
		return nil
	})
	return h.view, err
}

// historyPage is a page of history that is being filled.
type historyPage struct {
	page // the limits, and how much of them is used
	// view is the result. view.Next is the last position that was examined, initially that of the previous page.
	view query.HistoryView
	// prefix filters the history of all keys.
	prefix string
}

// findRecord returns the stored record of key, or nil if there is none.
func findRecord(tx *readTx, key string) (*stored, error) {
	value, err := tx.file.get(recordsBucket, key)
	if value == nil {
		return nil, err
	}
	return decodeRecord(key, string(value))
}

// fillFromKey fills the page from the history in one record.
func (h *historyPage) fillFromKey(s *stored) {
	after := h.view.Next
	for o := range s.operations {
		if !after.Before(o.position) {
			continue
		}
		if added := h.add(s.record.Key, o); !added {
			return
		}
	}
}

// add adds o to the page. If it does not fit, it sets More and reports false.
func (h *historyPage) add(key string, o operation) bool {
	size := len(key) + len(o.owner) + len(o.by)
	if !h.fits(size) {
		h.view.More = true
		return false
	}
	h.count(size)
	h.view.Entries = append(h.view.Entries, o.entryOf(key))
	h.view.Next = o.position
	return true
}

// skip moves past an operation that is not shown. If the page is full, it sets More and reports false.
func (h *historyPage) skip(position query.OpPosition) bool {
	if !h.fits(skippedSize) {
		h.view.More = true
		return false
	}
	h.count(skippedSize)
	h.view.Next = position
	return true
}

// fillFromAll merges the two indexes and looks up the operations in the histories of their keys.
func (h *historyPage) fillFromAll(tx *readTx) error {
	merged, err := newMergedHistory(tx.file, h.view.Next)
	if err != nil {
		return err
	}

	cache := recordCache{}
	for {
		position, ref, ok, err := merged.next()
		if err != nil {
			return err
		}
		if !ok { // the end of the history
			return nil
		}

		var o operation
		shown := false
		if strings.HasPrefix(ref.key, h.prefix) {
			o, shown, err = cache.resolve(tx, ref, position)
			if err != nil {
				return err
			}
		}

		var fitted bool
		if shown {
			fitted = h.add(ref.key, o)
		} else {
			fitted = h.skip(position)
		}
		if !fitted {
			return nil
		}
	}
}

// recordCache holds the records that were decoded for one page, by key. That of a retired key is nil.
type recordCache map[string]*stored

// resolve returns the operation to which ref refers, or false if its key no longer has it in its history.
func (c recordCache) resolve(
	tx *readTx, ref operationRef, position query.OpPosition,
) (o operation, ok bool, err error) {
	if ref.retired != nil {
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

// mergedHistory reads the operations of both indexes in log order.
type mergedHistory struct{ indexes [2]indexCursor }

// indexCursor is a position in one index.
type indexCursor struct {
	cursor     *cursor
	key        []byte         // the log index, in 8 bytes; nil at the end
	references []operationRef // the rest of the log entry at key
}

// newMergedHistory begins at the first operation that follows the given position.
func newMergedHistory(tx *storeTx, after query.OpPosition) (*mergedHistory, error) {
	m := &mergedHistory{}
	for bucket := range m.indexes {
		index := &m.indexes[bucket]
		index.cursor = tx.seek(bucket, historyKey(after.Index))
		if err := index.load(index.cursor.next()); err != nil {
			return nil, err
		}
		// The previous page may have ended within this log entry. Skip the operations that it has covered.
		for !index.atEnd() && !after.Before(index.position()) {
			if err := index.advance(); err != nil {
				return nil, err
			}
		}
	}
	return m, nil
}

// next returns the next operation; ok is false at the end.
func (m *mergedHistory) next() (position query.OpPosition, ref operationRef, ok bool, err error) {
	// Take the index whose next operation comes first in the log.
	earliest := &m.indexes[lifecycleBucket]
	other := &m.indexes[renewalsBucket]
	if earliest.atEnd() || (!other.atEnd() && other.position().Before(earliest.position())) {
		earliest = other
	}
	if earliest.atEnd() {
		return query.OpPosition{}, operationRef{}, false, nil
	}
	position = earliest.position()
	ref = earliest.references[0]
	err = earliest.advance()
	return position, ref, true, err
}

func (s *indexCursor) atEnd() bool { return s.key == nil }

// position returns the position of the next operation. s must not be at the end.
func (s *indexCursor) position() query.OpPosition {
	return query.OpPosition{Index: binary.BigEndian.Uint64(s.key), Ordinal: s.references[0].ordinal}
}

// advance skips one operation.
func (s *indexCursor) advance() error {
	s.references = s.references[1:]
	if len(s.references) > 0 {
		return nil
	}
	return s.load(s.cursor.next())
}

// load moves s to the first operation of a log entry.
func (s *indexCursor) load(key, value []byte) error {
	s.key = key
	if key == nil {
		return nil
	}
	var failure *decodeError
	s.references, failure = decodeReferences(string(value))
	if failure != nil {
		return corruptHistory(key, failure)
	}
	return nil
}
