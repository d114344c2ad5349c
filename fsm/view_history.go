package fsm

import (
	"encoding/binary"
	"strings"

	"github.com/leasenode/leasenode/internal/state/query"
)

// History returns a page of history. Errors: [ErrClosed], [*CorruptStateError].
//
// The history of one key comes from its record. The history of all keys comes from the two indexes of
// operations, whose references point into the records.
func (f *FSM) History(q query.History) (query.HistoryView, error) {
	h := historyPage{
		prefix: q.Prefix,
		page:   page{limit: q.Limit, bytes: q.MaxBytes},
		view:   query.HistoryView{Next: q.After},
	}
	err := f.read(func(tx *readTx) error {
		if q.Key == "" {
			h.examined = f.limits.HistoryExamined
			return h.fillFromAll(tx)
		}
		s, err := find(tx, q.Key)
		if err != nil || s == nil {
			return err
		}
		h.fillFromKey(s)
		return nil
	})
	return h.view, err
}

// historyPage is a page of history that is being filled.
type historyPage struct {
	page
	view query.HistoryView
	// prefix filters the history of all keys.
	prefix string
}

func find(tx *readTx, key string) (*stored, error) {
	value, err := tx.file.get(recordsBucket, key)
	if value == nil {
		return nil, err
	}
	return decodeRecord(key, string(value))
}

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
	if !h.fits(0) {
		h.view.More = true
		return false
	}
	h.count(0)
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
		if err != nil || !ok {
			return err
		}

		var o operation
		shown := false
		if strings.HasPrefix(ref.key, h.prefix) {
			o, shown, err = cache.resolve(tx, ref, position)
			if err != nil {
				return err
			}
		}

		if shown {
			ok = h.add(ref.key, o)
		} else {
			ok = h.skip(position)
		}
		if !ok {
			return nil
		}
	}
}

// recordCache holds the records that were decoded for one page, by key. That of a retired key is nil.
type recordCache map[string]*stored

// resolve returns the operation to which ref refers, or false if its key no longer has it in its history.
func (c recordCache) resolve(tx *readTx, ref reference, position query.OpPosition) (o operation, ok bool, err error) {
	if ref.retired != nil {
		o = *ref.retired
		o.position = position
		return o, true, nil
	}

	s, cached := c[ref.key]
	if !cached {
		s, err = find(tx, ref.key)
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
	key        []byte      // nil at the end
	references []reference // the rest of the log entry at key
}

// newMergedHistory begins at the first operation after after.
func newMergedHistory(tx *storeTx, after query.OpPosition) (*mergedHistory, error) {
	m := &mergedHistory{}
	for which := range m.indexes {
		s := &m.indexes[which]
		s.cursor = tx.seek(which, indexKey(after.Index))
		if err := s.load(s.cursor.next()); err != nil {
			return nil, err
		}
		for s.key != nil && !after.Before(s.position()) {
			if err := s.advance(); err != nil {
				return nil, err
			}
		}
	}
	return m, nil
}

// next returns the next operation; ok is false at the end.
func (m *mergedHistory) next() (position query.OpPosition, ref reference, ok bool, err error) {
	s := &m.indexes[lifecycle]
	if other := &m.indexes[renewals]; s.key == nil || other.key != nil && other.position().Before(s.position()) {
		s = other
	}
	if s.key == nil {
		return query.OpPosition{}, reference{}, false, nil
	}
	position = s.position()
	ref = s.references[0]
	err = s.advance()
	return position, ref, true, err
}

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
	var f *decodeError
	s.references, f = decodeReferences(string(value))
	if f != nil {
		return corruptIndex(key, f)
	}
	return nil
}
