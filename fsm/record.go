package fsm

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file defines [stored], the record of a key with its recent history, and its encoding in the state file
// and in snapshots. Every change rewrites the whole record, so the encoding omits whatever can be derived.
//
// Decoding uses a [reader], which remembers the first call of fail. The error is checked at the end.

// The permanent format of a record's value, stored under its key:
//
//	value      = lease-until session state epoch floor owner request-id attributes ttl history renewals
//	history    = grants operations operation...
//	operation  = op moment [ by ] [ owner request-id ]                 all but renewals
//	renewals   = count ( moment session )...
//	moment     = index-delta ordinal at-delta wall-delta
//
// An attached lease ends at lease-until or with its session, whichever is later.
//
// state and op are a byte, wall-delta is a zigzag varint, the texts and attributes are as in log
// entries, everything else is a uvarint. Deltas are relative to the previous moment of a list,
// those of the first operation to 0, and those of the first renewal to the first operation.
//
// floor is the forgotten floor. grants and operations are counts. by is the operator of an evict.
//
// A grant is an acquire, or a restore from a backup. Only grants have an owner and a request ID. The last grant
// omits them too, because they are those of the record.
//
// The epochs of operations are not written. If a record has epoch 7 and its history has 3 grants, those have
// the epochs 5, 6 and 7. Any other operation has the epoch and the owner of the grant before it.

// The states of a record.
const (
	recordPlain   = 1
	recordEvicted = 2 // its latest lease was evicted
)

// The lengths of the shortest moment and operation.
const (
	minMomentBytes    = 4
	minOperationBytes = 1 + minMomentBytes
)

// stored is the stored record of a key that was granted at least once. It is immutable: a
// change creates another.
type stored struct {
	record lease.Record
	// requestID is that of the current grant; empty for none.
	requestID string
	// ttl is the time that the lease had left after its latest acquire or renewal.
	ttl time.Duration
	// history has the retained operations of the key other than renewals, in log order. Invariants:
	// it begins with a grant; the last grant is the current one; each grant has the next epoch;
	// the operations after a grant have its epoch; only the first operation can be a restore.
	history []operation
	// renewals are the retained renewals, in log order. Invariant: all are later than history[0].
	renewals []renewal
}

// session returns the session to which the lease is attached. It returns 0 if there is none, or if s is nil.
func (s *stored) session() lease.SessionID {
	if s == nil {
		return 0
	}
	return s.record.Session
}

// renewal is a renewal in the history of a key.
type renewal struct {
	moment
	// session is that of the lease after it, or 0.
	session lease.SessionID
}

// moment records when an operation was applied.
type moment struct {
	// position is its position in the log. Invariant: ascending.
	position query.OpPosition
	// at is the cluster clock at that position. Invariant: never descending.
	at lease.Instant
	// wall is the leader's wall time, in nanoseconds.
	wall uint64
}

// operation is an operation in the history of a key.
type operation struct {
	moment
	op    lease.Op
	epoch uint64
	owner string
	// requestID is set only for an acquire.
	requestID string
	// by is the actor of an evict or retire.
	by string
	// session is set only for a renewal.
	session lease.SessionID
}

// grants reports whether o starts an epoch.
func (o operation) grants() bool { return o.op == lease.OpAcquire || o.op == lease.OpRestore }

// appendMoment encodes m as its difference from the previous moment.
func appendMoment(b []byte, previous, m moment) []byte {
	b = binary.AppendUvarint(b, m.position.Index-previous.position.Index)
	b = binary.AppendUvarint(b, uint64(m.position.Ordinal))
	b = binary.AppendUvarint(b, uint64(m.at-previous.at))
	return binary.AppendVarint(b, int64(m.wall)-int64(previous.wall))
}

func appendRecord(b []byte, s *stored) []byte {
	state := byte(recordPlain)
	if s.record.Evicted {
		state = recordEvicted
	}

	b = binary.AppendUvarint(b, uint64(s.record.LeaseUntil))
	b = binary.AppendUvarint(b, uint64(s.record.Session))
	b = append(b, state)
	b = binary.AppendUvarint(b, s.record.Epoch)
	b = binary.AppendUvarint(b, s.record.ForgottenAtEpoch)
	b = appendText(b, s.record.Owner)
	b = appendText(b, s.requestID)
	b = appendAttributes(b, s.record.Attributes)
	b = binary.AppendUvarint(b, uint64(s.ttl))
	b = appendHistory(b, s.history)
	b = binary.AppendUvarint(b, uint64(len(s.renewals)))
	previous := s.history[0].moment
	for _, r := range s.renewals {
		b = appendMoment(b, previous, r.moment)
		b = binary.AppendUvarint(b, uint64(r.session))
		previous = r.moment
	}
	return b
}

// appendHistory encodes the operations other than renewals.
func appendHistory(b []byte, history []operation) []byte {
	grantsLeft := countGrants(history)
	b = binary.AppendUvarint(b, grantsLeft)
	b = binary.AppendUvarint(b, uint64(len(history)))
	var previous moment
	for _, o := range history {
		b = append(b, byte(o.op))
		b = appendMoment(b, previous, o.moment)
		previous = o.moment
		if o.op == lease.OpEvict {
			b = appendText(b, o.by)
		}
		if !o.grants() {
			continue
		}
		grantsLeft--
		if grantsLeft > 0 { // the last grant has the owner and the request ID of the record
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
