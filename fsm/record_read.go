package fsm

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// This file decodes a [stored] record, in the format that record.go describes: the lease's numbers, its owner and
// attributes, the history of operations, and the renewals. A [moment] says when an operation was applied.
//
// Epochs are not stored in the history. If a record has epoch 7 and its history has 3 grants, those have the
// epochs 5, 6 and 7. Any other operation has the epoch and the owner of the grant before it.
//
// A [reader] remembers the first call of fail, so the error is checked only at the end.

// decodeRecord is the inverse of appendRecord. It returns a [*CorruptStateError] for anything
// else. The result shares the memory of value.
func decodeRecord(key, value string) (*stored, error) {
	r := &reader{in: value}
	s := &stored{record: lease.Record{Key: key}}
	r.numbers(&s.record)
	s.requestID = r.ownerAndAttributes(&s.record)
	s.ttl = time.Duration(r.atMost(uint64(lease.MaxTTL), "TTL"))
	s.history = r.history(s)
	if r.err == nil {
		s.renewals = r.renewals(s.history[0].moment)
	}
	if r.err == nil && !s.inOrder() {
		r.fail("renewal out of order")
	}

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
	if r.err != nil {
		return corruptRecord(record.Key, r.err)
	}
	return nil
}

func corruptRecord(key string, f *decodeError) error {
	return &CorruptStateError{Where: fmt.Sprintf("%q", key), Offset: f.offset, Problem: f.problem}
}

// decodeNumbers decodes only the numeric prefix of a value, which is enough to check expiry. The
// record has no owner or attributes.
func decodeNumbers(key string, value []byte) (lease.Record, error) {
	record := lease.Record{Key: key}
	const maxNumbersBytes = 1 + 4*binary.MaxVarintLen64 // the state and four uvarints
	r := &reader{in: string(value[:min(len(value), maxNumbersBytes)])}
	r.numbers(&record)
	if r.err != nil {
		return lease.Record{}, corruptRecord(key, r.err)
	}
	return record, nil
}

// numbers reads the fields from lease-until to floor.
func (r *reader) numbers(record *lease.Record) {
	record.LeaseUntil = lease.Instant(r.atMost(math.MaxInt64, "lease expiry"))
	record.Session = r.sessionID()
	state := r.byte()
	if r.err == nil && state != recordPlain && state != recordEvicted {
		r.fail(fmt.Sprintf("unknown record state %d", state))
	}
	record.Evicted = state == recordEvicted
	record.Epoch = r.atMost(lease.MaxEpoch, "epoch")
	record.ForgottenAtEpoch = r.atMost(record.Epoch, "forgotten floor")
	if record.Epoch == 0 {
		r.fail("record has epoch 0")
	}
}

// ownerAndAttributes reads the part after numbers, and returns the request ID.
func (r *reader) ownerAndAttributes(record *lease.Record) string {
	record.Owner = r.text()
	requestID := r.text()
	record.Attributes = r.attributes()
	return requestID
}

// history reads the operations of s, whose other fields are decoded already. It derives their epochs by
// counting the grants up to the record's epoch.
func (r *reader) history(s *stored) []operation {
	grants := r.atMost(min(s.record.Epoch, MaxHistoryPerKey), "grant count")
	n := r.count(minOperationBytes, "operation count")
	history := make([]operation, 0, n)
	// Start one epoch below the oldest grant. r.operation adds 1 for each grant.
	previous := operation{epoch: s.record.Epoch - grants}
	for range n {
		o := r.operation(previous)
		switch {
		case o.op == lease.OpRestore && len(history) > 0:
			r.fail("restore is not the first history entry")
		case o.grants() && o.epoch == s.record.Epoch: // the last grant
			o.owner = s.record.Owner
			o.requestID = s.requestID
		case o.grants():
			o.owner = r.text()
			o.requestID = r.text()
		case len(history) == 0:
			r.fail("history does not start with a grant")
		}

		if r.err != nil {
			return nil
		}
		history = append(history, o)
		previous = o
	}

	if previous.epoch != s.record.Epoch || n == 0 {
		r.fail("history lacks the current grant")
	}
	return history
}

// operation reads one operation, with the owner of the previous one.
func (r *reader) operation(previous operation) operation {
	o := operation{op: lease.Op(r.byte()), epoch: previous.epoch, owner: previous.owner}
	// A retire deletes the record, and renewals have a list of their own, so neither can appear here.
	inRange := o.op >= lease.OpAcquire && o.op <= lease.OpRestore
	if !inRange || o.op == lease.OpRetire || o.op == lease.OpRenew {
		r.fail(fmt.Sprintf("invalid operation %d", o.op))
	}
	if o.grants() {
		o.epoch++
	}
	o.moment = r.moment(previous.moment)
	if o.op == lease.OpEvict {
		o.by = r.text()
	}
	return o
}

func (r *reader) sessionID() lease.SessionID {
	return lease.SessionID(r.atMost(lease.MaxEpoch, "session"))
}

func (r *reader) renewals(previous moment) []renewal {
	renewals := make([]renewal, r.count(minMomentBytes, "renewal count"))
	for i := range renewals {
		renewals[i] = renewal{moment: r.moment(previous), session: r.sessionID()}
		previous = renewals[i].moment
	}
	return renewals
}

// moment is the inverse of appendMoment. It limits each difference so that adding it cannot overflow.
func (r *reader) moment(previous moment) (o moment) {
	o.position.Index = previous.position.Index + r.atMost(math.MaxUint64-previous.position.Index, "log index")
	o.position.Ordinal = uint32(r.atMost(math.MaxUint32, "ordinal"))
	if !previous.position.Before(o.position) {
		r.fail("operations out of order")
	}
	o.at = previous.at + lease.Instant(r.atMost(math.MaxInt64-uint64(previous.at), "cluster time"))
	wall := int64(previous.wall) + r.varint()
	if wall < 0 || uint64(wall) > maxWall {
		r.fail("wall time out of range")
	}
	o.wall = uint64(wall)
	return o
}
