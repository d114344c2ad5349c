package fsm

import (
	"encoding/binary"
	"fmt"
	"iter"
	"strings"

	"github.com/tidwall/btree"

	"github.com/leasenode/leasenode/lease"
)

// This file reads the sessions bucket of the state file, both for the rules and for the API. The key of each
// row begins with a prefix of rowPrefixBytes: its kind and a session's ID. There are four kinds:
//
//   - rowLive and rowTombstone hold an unexpired and an expired session.
//   - rowAttachment names an attached lease, whose key follows the prefix.
//   - rowDetachment has the key of a lease that has left the session. Detachments are numbered from 1. Their
//     rows are deleted some time after the holder has acknowledged their numbers.

// row is a row of the sessions bucket. A nil value means that it does not exist.
type row struct {
	key   string
	value []byte
}

// newRows returns an empty set of rows, which is safe for concurrent use.
func newRows() tree[row] {
	return btree.NewBTreeGOptions(func(a, b row) bool { return a.key < b.key }, btree.Options{Degree: 16})
}

// sessionReader reads the sessions bucket, overlaid with the rows of the write buffer.
type sessionReader struct {
	file     *storeTx
	buffered tree[row]
}

// find returns the row of a session or its tombstone. The value is nil if there is neither, and is otherwise
// valid until the next call.
func (r sessionReader) find(id lease.SessionID) (found row, err error) {
	for _, kind := range [...]byte{rowLive, rowTombstone} {
		found.key = rowKey(kind, id, "")
		if buffered, ok := r.buffered.Get(found); ok {
			found = buffered
		} else {
			found.value, err = r.file.get(sessionsBucket, found.key)
		}
		if err != nil {
			return found, err
		}
		if found.value != nil {
			break
		}
	}
	return found, err
}

// session returns the session with that ID, or the zero session if there is none.
func (r sessionReader) session(id lease.SessionID) (session, error) {
	found, err := r.find(id)
	if found.value == nil {
		return session{}, err
	}
	return decodeSession(found)
}

// sessionEnd returns the expiry of the session that a record names. It returns 0 for ID 0, a standalone lease.
func (r sessionReader) sessionEnd(id lease.SessionID) (lease.Instant, error) {
	if id == 0 {
		return 0, nil
	}
	found, err := r.find(id)
	until, n := binary.Uvarint(found.value) // the expiry is the first field
	missing := n <= 0
	if err == nil && missing {
		err = &CorruptStateError{Where: fmt.Sprintf("session %d", id), Problem: "it has a lease, but is missing"}
	}
	return lease.Instant(until), err
}

// extend raises the expiry of an attached record to that of its session.
func (r sessionReader) extend(record *lease.Record) error {
	until, err := r.sessionEnd(record.Session)
	record.LeaseUntil = max(record.LeaseUntil, until)
	return err
}

// readable decodes a record as clients see it. If value is nil, it has only the key.
func (r sessionReader) readable(key string, value []byte) (lease.Record, error) {
	record := lease.Record{Key: key}
	if value == nil {
		return record, nil
	}
	err := decodeReadable(&record, string(value))
	if err == nil {
		err = r.extend(&record)
	}
	return record, err
}

// numbers is like readable, but omits the owner and the attributes.
func (r sessionReader) numbers(key string, value []byte) (lease.Record, error) {
	record, err := decodeNumbers(key, value)
	if err == nil {
		err = r.extend(&record)
	}
	return record, err
}

// rows yields the rows in key order, beginning at the key start. It stops at the first key that does not begin
// with start[:prefixBytes]. A value is valid for one iteration.
//
// It merges two sorted sources, the state file and the write buffer. If both have a key, the buffer wins.
func (r sessionReader) rows(start string, prefixBytes int) iter.Seq[row] {
	return func(yield func(row) bool) {
		// emit yields a row unless it is deleted, and reports whether to continue.
		emit := func(next row) bool {
			if !strings.HasPrefix(next.key, start[:prefixBytes]) {
				return false
			}
			if next.value == nil {
				return true
			}
			return yield(next)
		}
		buffered := concrete(r.buffered).Iter()
		defer buffered.Release()

		hasBuffered := buffered.Seek(row{key: start})
		for key, value := range r.file.from(sessionsBucket, start) {
			next := row{string(key), value}
			// First emit the buffered rows that precede this row of the file. One with the same key replaces
			// it.
			for ; hasBuffered && buffered.Item().key <= next.key; hasBuffered = buffered.Next() {
				if item := buffered.Item(); item.key == next.key {
					next = item
				} else if !emit(item) {
					return
				}
			}
			if !emit(next) {
				return
			}
		}

		// The remaining buffered rows follow the last row of the file.
		for hasBuffered {
			if !emit(buffered.Item()) {
				return
			}
			hasBuffered = buffered.Next()
		}
	}
}

// detachmentRange selects the detachments with after < number <= last.
type detachmentRange struct{ after, last uint64 }

// detachments yields the rows of a range in order, and stops at the first that is missing.
func (r sessionReader) detachments(id lease.SessionID, span detachmentRange) iter.Seq[row] {
	return func(yield func(row) bool) {
		n := span.after + 1
		if n > span.last {
			return
		}
		for next := range r.rows(detachmentKey(id, n), rowPrefixBytes) {
			if next.key != detachmentKey(id, n) {
				return
			}
			if !yield(next) || n == span.last {
				return
			}
			n++
		}
	}
}
