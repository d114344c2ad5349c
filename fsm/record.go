package fsm

import (
	"encoding/binary"
	"time"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// This file defines [stored], the record of a key with its recent history, and its encoding in the state file
// and in snapshots. Every change rewrites the whole record, so the encoding omits whatever can be derived.
// record_read.go decodes it.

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
