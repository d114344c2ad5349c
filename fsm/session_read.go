package fsm

import (
	"encoding/binary"
	"fmt"
	"iter"

	"github.com/leasenode/leasenode/lease"
)

// This file reads the sessions bucket of the state file. The key of each row begins with a prefix of rowPrefixBytes,
// which has the row's kind and a session's ID. For session 7, the rows can be:
//
//	key                    meaning
//	rowLive 7              the session, while it is unexpired
//	rowTombstone 7         the session after its expiry, while something still refers to it
//	rowAttachment 7 "a"    the lease of key "a" is attached to the session
//	rowDetachment 7 3      the third lease has left the session; the row's value is the key of that lease

// sessionReader reads the sessions bucket, and completes the records that are attached to a session.
type sessionReader struct{ *overlay }

// get returns the row with that key. Its value is valid until the next call.
func (r sessionReader) get(key string) (row, error) {
	value, err := r.value(sessionsBucket, key)
	return row{key, value}, err
}

// find returns the row of a session, whether live or a tombstone. If there is neither, the row's value is nil.
func (r sessionReader) find(id lease.SessionID) (row, error) {
	live, err := r.get(rowKey(rowLive, id, ""))
	if err != nil || live.exists() {
		return live, err
	}
	return r.get(rowKey(rowTombstone, id, ""))
}

// session returns the session with that ID, or the zero session if there is none.
func (r sessionReader) session(id lease.SessionID) (session, error) {
	found, err := r.find(id)
	if err != nil || !found.exists() {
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
	if err != nil {
		return 0, err
	}
	until, n := binary.Uvarint(found.value) // the expiry is the first field
	if n <= 0 {
		return 0, &CorruptStateError{Where: fmt.Sprintf("session %d", id), Problem: "it has a lease, but is missing"}
	}
	return lease.Instant(until), nil
}

// extend raises the expiry of an attached record to that of its session. Renewing a session does not rewrite the
// records of its leases, so their stored expiries are out of date.
func (r sessionReader) extend(record *lease.Record) error {
	until, err := r.sessionEnd(record.Session)
	record.LeaseUntil = max(record.LeaseUntil, until)
	return err
}

// fullRecord decodes the stored value of a lease record as clients see it, extended by its session. A nil value, which
// means that the key has no record, results in a record with only the key.
func (r sessionReader) fullRecord(key string, value []byte) (lease.Record, error) {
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

// numericFields is a cheaper form of fullRecord, without the owner and the attributes.
func (r sessionReader) numericFields(key string, value []byte) (lease.Record, error) {
	record, err := decodeNumbers(key, value)
	if err == nil {
		err = r.extend(&record)
	}
	return record, err
}

// sameSessionFrom selects the row with the key start, and all later rows of the same kind and session.
func sameSessionFrom(start string) rowRange {
	return rowRange{prefix: start[:rowPrefixBytes], start: start}
}

// detachmentRange selects the detachments with after < number <= last.
type detachmentRange struct{ after, last uint64 }

// detachments yields the detachments of session id in span, in order. It stops early if a number is missing.
func (r sessionReader) detachments(id lease.SessionID, span detachmentRange) iter.Seq[row] {
	return func(yield func(row) bool) {
		n := span.after + 1
		if n > span.last {
			return
		}
		for next := range r.rows(sessionsBucket, sameSessionFrom(detachmentKey(id, n))) {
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
