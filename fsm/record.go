package fsm

import (
	"encoding/binary"
	"fmt"
	"math"

	"github.com/leasenode/leasenode/fsm/query"
	"github.com/leasenode/leasenode/lease"
)

// The permanent format of a record's value, stored under its key:
//
//	value      = state epoch lease-until floor owner request-id attributes history
//	history    = grants operations operation...
//	operation  = op index-delta ordinal at-delta wall-delta [ owner request-id ] [ by ]
//
// state and op are a byte, wall-delta is a zigzag varint, the texts and attributes are as in log
// entries, everything else is a uvarint. Deltas are relative to the previous operation, the
// first ones to 0. A grant is an acquire, or the restore from a backup with which a history can
// begin. Each grant has its owner and request id, except for the last one, which is the record's
// own. An evict has by. Epochs are not written: the last grant has the record's epoch, and each
// earlier one has one less.

// The states of a record.
const (
	recordPlain   = 1
	recordEvicted = 2 // its latest lease was evicted
)

// minOperationBytes is the length of the shortest operation.
const minOperationBytes = 5

// stored is the stored record of a key that was granted at least once. It is immutable: a
// change creates another.
type stored struct {
	record lease.Record
	// requestID is that of the current grant; empty for none.
	requestID string
	// history has the kept operations of the key, in log order. Invariants: it begins with a
	// grant; the last grant is the current one; each grant has the next epoch; the operations
	// after a grant have its epoch; a restore comes first.
	history []operation
}

// operation is an operation in the history of a key.
type operation struct {
	op lease.Op
	// position is its position in the log. Invariant: ascending.
	position query.OpPosition
	// at is the cluster clock at that position. Invariant: never descending.
	at lease.Instant
	// wall is the leader's wall time, in nanoseconds.
	wall  uint64
	epoch uint64
	owner string
	// requestID is of acquires only.
	requestID string
	// by is who evicted or retired.
	by string
}

// grants reports whether o has begun an epoch.
func (o operation) grants() bool { return o.op == lease.OpAcquire || o.op == lease.OpRestore }

// appendRecord appends the value of s.
func appendRecord(b []byte, s *stored) []byte {
	state := byte(recordPlain)
	if s.record.Evicted {
		state = recordEvicted
	}
	b = append(b, state)
	b = binary.AppendUvarint(b, s.record.Epoch)
	b = binary.AppendUvarint(b, uint64(s.record.LeaseUntil))
	b = binary.AppendUvarint(b, s.record.ForgottenAtEpoch)
	b = appendText(b, s.record.Owner)
	b = appendText(b, s.requestID)
	b = appendAttributes(b, s.record.Attributes)
	return appendHistory(b, s.history)
}

func appendHistory(b []byte, history []operation) []byte {
	grants := countGrants(history)
	b = binary.AppendUvarint(b, grants)
	b = binary.AppendUvarint(b, uint64(len(history)))
	var before operation
	for _, o := range history {
		b = append(b, byte(o.op))
		b = binary.AppendUvarint(b, o.position.Index-before.position.Index)
		b = binary.AppendUvarint(b, uint64(o.position.Ordinal))
		b = binary.AppendUvarint(b, uint64(o.at-before.at))
		b = binary.AppendVarint(b, int64(o.wall)-int64(before.wall))
		before = o
		if o.op == lease.OpEvict {
			b = appendText(b, o.by)
		}
		if !o.grants() {
			continue
		}
		if grants--; grants > 0 {
			b = appendText(b, o.owner)
			b = appendText(b, o.requestID)
		}
	}
	return b
}

// decodeRecord is the inverse of appendRecord. It returns a [*CorruptStateError] for anything
// else. The result shares the memory of value.
func decodeRecord(key, value string) (*stored, error) {
	r := &reader{in: value}
	s := &stored{record: lease.Record{Key: key}}
	r.numbers(&s.record)
	s.requestID = r.ownerAndAttributes(&s.record)
	s.history = r.history(s)
	if f := r.end(); f != nil {
		return nil, corruptRecord(key, f)
	}
	return s, nil
}

// decodeReadable decodes the part of a value that clients can read into record, whose key is set.
// It ignores the rest of the value.
func decodeReadable(record *lease.Record, value string) error {
	r := &reader{in: value}
	r.numbers(record)
	r.ownerAndAttributes(record)
	if r.bad != nil {
		return corruptRecord(record.Key, r.bad)
	}
	return nil
}

func corruptRecord(key string, f *fault) error {
	return &CorruptStateError{Where: fmt.Sprintf("%q", key), Offset: f.offset, Problem: f.problem}
}

// maxNumbersBytes is the maximum size of the part that numbers reads.
const maxNumbersBytes = 1 + 3*binary.MaxVarintLen64

// numbers reads the first part of a value, which says whether the lease is over.
func (r *reader) numbers(record *lease.Record) {
	state := r.byte()
	if r.bad == nil && state != recordPlain && state != recordEvicted {
		r.fail(fmt.Sprintf("a record of state %d", state))
	}
	record.Evicted = state == recordEvicted
	record.Epoch = r.atMost(lease.MaxEpoch, "the epoch")
	record.LeaseUntil = lease.Instant(r.atMost(math.MaxInt64, "the end of the lease"))
	record.ForgottenAtEpoch = r.atMost(record.Epoch, "the forgotten floor")
	if record.Epoch == 0 {
		r.fail("a record without a grant")
	}
}

// ownerAndAttributes reads the part after numbers, and returns the request id.
func (r *reader) ownerAndAttributes(record *lease.Record) string {
	record.Owner = r.text()
	requestID := r.text()
	record.Attributes = r.attributes()
	return requestID
}

func (r *reader) history(s *stored) []operation {
	grants := r.atMost(min(s.record.Epoch, MaxHistoryPerKey), "the number of grants")
	n := r.count(minOperationBytes, "the number of operations")
	history := make([]operation, 0, n)
	before := operation{epoch: s.record.Epoch - grants}
	for range n {
		o := r.operation(before)
		switch {
		case o.op == lease.OpRestore && len(history) > 0:
			r.fail("a restore within a history")
		case o.grants() && o.epoch == s.record.Epoch:
			o.owner, o.requestID = s.record.Owner, s.requestID
		case o.grants():
			o.owner, o.requestID = r.text(), r.text()
		case len(history) == 0:
			r.fail("a history that does not begin with a grant")
		}
		if r.bad != nil {
			return nil
		}
		history = append(history, o)
		before = o
	}
	if before.epoch != s.record.Epoch || n == 0 {
		r.fail("a history without the current grant")
	}
	return history
}

// operation reads one operation, with the owner of the previous one.
func (r *reader) operation(before operation) operation {
	o := operation{op: lease.Op(r.byte()), epoch: before.epoch, owner: before.owner}
	if o.op < lease.OpAcquire || o.op > lease.OpRestore || o.op == lease.OpRetire {
		r.fail(fmt.Sprintf("operation %d", o.op))
	}
	if o.grants() {
		o.epoch++
	}
	o.position.Index = before.position.Index + r.atMost(math.MaxUint64-before.position.Index, "the log index")
	o.position.Ordinal = uint32(r.atMost(math.MaxUint32, "the ordinal"))
	if !before.position.Before(o.position) {
		r.fail("operations that do not ascend")
	}
	o.at = before.at + lease.Instant(r.atMost(math.MaxInt64-uint64(before.at), "the cluster time"))
	wall := int64(before.wall) + r.varint()
	if wall < 0 || uint64(wall) > maxWall {
		r.fail("a wall time that is out of bounds")
	}
	o.wall = uint64(wall)
	if o.op == lease.OpEvict {
		o.by = r.text()
	}
	return o
}
