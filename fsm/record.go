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
//	history    = grant-count operation-count operation...
//	operation  = op moment [ by ] [ owner request-id ]                 all but renewals
//	renewals   = renewal-count ( moment session )...
//	moment     = index-delta ordinal at-delta wall-delta
//
// A grant is an operation that starts an epoch: an acquire, or a restore from a backup. The fields are:
//
//	lease-until  uvarint        the lease's own expiry; an attached lease lasts until its session's, if later
//	session      uvarint        the ID of the session to which the lease is attached, or 0
//	state        byte           recordPlain or recordEvicted
//	epoch        uvarint        the epoch of the last grant
//	floor        uvarint        the forgotten floor: the key's data up to this epoch counts as erased
//	owner        text           who was granted the key
//	request-id   text           the ID of the request that acquired the key
//	attributes   pairs of text  the owner's metadata, encoded as in log entries (see command.go)
//	ttl          uvarint        the time left after the latest acquire or renewal
//	*-count      uvarint        how many grants, operations (including grants) or renewals follow
//	op           byte           a [lease.Op]
//	by           text           who evicted the lease; written only for an evict
//	index-delta  uvarint        the index of the operation's log entry
//	ordinal      uvarint        the operation's position within that entry
//	at-delta     uvarint        the cluster clock
//	wall-delta   zigzag varint  the leader's wall time
//
// A text is a length-prefixed string. A delta is the difference from an earlier moment:
//
//   - The first operation is relative to 0.
//   - The first renewal is relative to the first operation.
//   - Every other operation or renewal is relative to the previous one in its list.
//
// In the history, owner and request-id are written for every grant but the last. The last grant's are already at the
// start of the value.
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
	// requestID is the request ID of the current grant, or empty if it had none.
	requestID string
	// ttl is the time that the lease had left after its latest acquire or renewal.
	ttl time.Duration
	// history has the retained operations of the key other than renewals, in log order. Invariants:
	//   - The first operation is a grant. No other operation can be a restore.
	//   - Each grant's epoch is one higher than the previous grant's.
	//   - Every other operation has the epoch of the grant before it.
	//   - The last grant is the current one.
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
	// session is the session to which the lease was attached after this renewal, or 0 for none.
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
