package fsm

import (
	"encoding/binary"
	"fmt"
	"math"
	"time"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file has the stored form of sessions. A session keeps many leases alive with one renewal. A lease that it
// extends is "attached" to it. When a lease leaves the session, for example by an eviction, the session records a
// numbered "detachment", so that the holder can learn of it.

// A "row" is a key and its value in the sessions bucket of the state file. The format of the rows is permanent:
//
//	key       value
//	1 id      session     an unexpired session
//	2 id      session     a tombstone: an expired session that still has a lease or a detachment
//	3 id key              an attachment: the lease on this key is attached to the session
//	4 id n    key         detachment number n: the lease on this key has left the session
//
//	session = until ttl leases owner identity detachments acknowledged trimmed
//
// 1 to 4 are a byte, and id and n are 8 bytes, big-endian. In a session, numbers are uvarints, and strings are
// preceded by their length. Its last three numbers are the fields of its [detachmentLog].
const (
	rowLive       = 1
	rowTombstone  = 2
	rowAttachment = 3
	rowDetachment = 4

	rowPrefixBytes = 1 + 8 // the kind of the row, and the session's ID
)

// holdsSession reports whether the valid row with that key is a session or a tombstone.
func holdsSession(key []byte) bool { return key[0] <= rowTombstone }

// rowKey returns the key of a row. key is empty for a session or a tombstone.
func rowKey(kind byte, id lease.SessionID, key string) string {
	prefix := [rowPrefixBytes]byte{kind}
	binary.BigEndian.PutUint64(prefix[1:], uint64(id))
	return string(prefix[:]) + key
}

// detachmentKey returns the key of the row of detachment number n.
func detachmentKey(id lease.SessionID, n uint64) string {
	return rowKey(rowDetachment, id, string(binary.BigEndian.AppendUint64(nil, n)))
}

// rowSession returns the ID in the key of a row.
func rowSession(key string) lease.SessionID {
	afterKind := reader{in: key, off: 1}
	return lease.SessionID(afterKind.fixed64())
}

// session is a stored session. The zero value is one that does not exist, and counts as expired.
type session struct {
	lease.Session
	detachments detachmentLog
}

func (s session) expiredAt(now lease.Instant) bool { return s.Until <= now }

// usableBy reports whether the caller of m may renew s and attach leases to it.
func (s session) usableBy(m protocol.Mutation, now lease.Instant) bool {
	return !s.expiredAt(now) && s.Owner == m.Owner && s.Identity == m.Identity
}

// referenced reports whether s still has an attached lease, or a detachment whose row is not deleted yet.
func (s session) referenced() bool { return s.Leases > 0 || s.detachments.trimmed < s.detachments.last }

func appendSession(b []byte, s session) []byte {
	for _, n := range []uint64{uint64(s.Until), uint64(s.TTL), s.Leases} {
		b = binary.AppendUvarint(b, n)
	}
	b = appendText(b, s.Owner)
	b = appendText(b, s.Identity)
	for _, n := range []uint64{s.detachments.last, s.detachments.acknowledged, s.detachments.trimmed} {
		b = binary.AppendUvarint(b, n)
	}
	return b
}

// decodeSession is the inverse of appendSession. It returns a [*CorruptStateError] for anything else.
func decodeSession(r row) (session, error) {
	in := &reader{in: string(r.value)}
	s := session{
		ID:       rowSession(r.key),
		Until:    lease.Instant(in.atMost(math.MaxInt64, "session expiry")),
		TTL:      time.Duration(in.atMost(uint64(lease.MaxTTL), "TTL")),
		Leases:   in.uvarint(),
		Owner:    in.text(),
		Identity: in.text(),
	}
	s.detachments.last = in.uvarint()
	s.detachments.acknowledged = in.atMost(s.detachments.last, "acknowledged detachments")
	s.detachments.trimmed = in.atMost(s.detachments.acknowledged, "trimmed detachments")
	if f := in.end(); f != nil {
		return session{}, &CorruptStateError{
			Where:   fmt.Sprintf("session %d", s.ID),
			Offset:  f.offset,
			Problem: f.problem,
		}
	}
	return s, nil
}
