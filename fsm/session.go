package fsm

import (
	"encoding/binary"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// The permanent format of the rows in the sessions bucket:
//
//	key       value
//	1 id      session     an unexpired session
//	2 id      session     a tombstone: an expired session that still determines the end of a lease
//	3 id key              an attachment, for each record that names the session
//
//	session = until ttl leases owner identity detachments count key...
//
// 1 to 3 are a byte, and id is 8 bytes, big-endian. The value is encoded like a log entry.
const (
	rowLive       = 1
	rowTombstone  = 2
	rowAttachment = 3

	rowPrefixBytes = 1 + 8
)

// rowKey returns the key of a row. Only an attachment has a key of a lease.
func rowKey(kind byte, id lease.SessionID, key string) string {
	prefix := [rowPrefixBytes]byte{kind}
	binary.BigEndian.PutUint64(prefix[1:], uint64(id))
	return string(prefix[:]) + key
}

// rowSession returns the ID in the key of a row.
func rowSession(key string) lease.SessionID {
	return lease.SessionID((&reader{in: key, off: 1}).fixed64())
}

// session is a stored session. The zero value is one that does not exist, and counts as expired.
type session struct {
	lease.Session
	// detachments and detached are as in [lease.SessionResult]. A tombstone has no detached keys.
	detachments   uint64
	detached      []string
	detachedBytes int
}

func (s session) expiredAt(now lease.Instant) bool { return s.Until <= now }

// usableBy reports whether the caller of m may renew s and attach leases to it.
func (s session) usableBy(m lease.Mutation, now lease.Instant) bool {
	return !s.expiredAt(now) && s.Owner == m.Owner && s.Identity == m.Identity
}

// report adds key to the detached keys, and drops the oldest ones beyond the limits.
func (s *session) report(key string) {
	s.detachments++
	s.detached, s.detachedBytes = append(s.detached, key), s.detachedBytes+len(key)
	for len(s.detached) > lease.MaxDetachedKeys || s.detachedBytes > lease.MaxDetachedBytes {
		s.dropOldest()
	}
}

// acknowledge drops the keys of the first n detachments.
func (s *session) acknowledge(n uint64) {
	for uint64(len(s.detached)) > s.detachments-min(n, s.detachments) {
		s.dropOldest()
	}
}

func (s *session) dropOldest() {
	s.detachedBytes -= len(s.detached[0])
	if s.detached = s.detached[1:]; len(s.detached) == 0 {
		s.detached = nil
	}
}

func appendSession(b []byte, s session) []byte {
	for _, n := range []uint64{uint64(s.Until), uint64(s.TTL), s.Leases} {
		b = binary.AppendUvarint(b, n)
	}
	b = appendText(appendText(b, s.Owner), s.Identity)
	b = binary.AppendUvarint(b, s.detachments)
	b = binary.AppendUvarint(b, uint64(len(s.detached)))
	for _, key := range s.detached {
		b = appendText(b, key)
	}
	return b
}

// decodeSession is the inverse of appendSession. It returns a [*CorruptStateError] for anything else.
func decodeSession(r row) (session, error) {
	in := &reader{in: string(r.value)}
	s := session{Session: lease.Session{
		ID: rowSession(r.key), Until: lease.Instant(in.atMost(math.MaxInt64, "session expiry")),
		TTL: time.Duration(in.atMost(uint64(lease.MaxTTL), "TTL")), Leases: in.uvarint(),
		Owner: strings.Clone(in.text()), Identity: strings.Clone(in.text()), // they outlive the detached keys
	}}
	s.detachments = in.uvarint()
	for range in.atMost(min(s.detachments, lease.MaxDetachedKeys), "detached key count") {
		key := in.text()
		s.detached, s.detachedBytes = append(s.detached, key), s.detachedBytes+len(key)
	}
	if f := in.end(); f != nil {
		return session{}, &CorruptStateError{Where: fmt.Sprintf("session %d", s.ID), Offset: f.offset, Problem: f.problem}
	}
	return s, nil
}
