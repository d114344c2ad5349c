package fsm

import (
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/leasenode/leasenode/lease"
)

// The sessions bucket of the state file has a row for each session, for each lease that is attached to one, and
// for each detachment that has not been deleted ("trimmed") yet. This file checks those rows whenever the whole
// state is read, as for a snapshot.

// sessionChecker checks that the sessions bucket agrees with the records, and with the state's counters in [meta]. Call
// row() for each row, record() for each record, and finally end().
//
// It needs only constant memory, because it keeps balances instead of sets. Whatever is stored in two places
// adds a hash to a balance in one place, and subtracts the same hash in the other. In a consistent state,
// every balance ends at zero.
type sessionChecker struct {
	// live counts the unexpired sessions.
	live uint64
	// attachments balances the attachment rows against the records that name a session.
	attachments uint64
	// leases balances each session's count of leases against the records that name it. A session with 3 leases
	// adds its hash 3 times, and each of the records subtracts it once.
	leases uint64
	// detachments balances each session's range of detachments against their rows. Suppose that a session has
	// had 6 detachments, and has trimmed 4. It adds hash(6) - hash(4). Row 5 subtracts hash(5) - hash(4), and
	// row 6 subtracts hash(6) - hash(5), which leaves zero.
	detachments uint64
}

func sessionHash(id lease.SessionID) uint64 { return xxhash.Sum64String(rowKey(rowLive, id, "")) }

func detachmentHash(id lease.SessionID, n uint64) uint64 {
	return xxhash.Sum64String(detachmentKey(id, n))
}

// row checks r. It also adds the hash of r to sum, with which the caller recomputes the digest. Attachments are
// not part of the digest, because they follow from the records.
func (c *sessionChecker) row(m *meta, r row, sum *hashSum) error {
	switch {
	case r.isAttachment():
		c.attachments += xxhash.Sum64String(r.key)
		return nil
	case r.isDetachment():
		id := rowSession(r.key)
		afterPrefix := reader{in: r.key, off: rowPrefixBytes}
		n := afterPrefix.fixed64() // the number of the detachment
		c.detachments -= detachmentHash(id, n) - detachmentHash(id, n-1)
		sum.add(valueHash(r.key, r.value))
		return nil
	case r.isSession():
		return c.session(m, r, sum)
	default:
		return &InvariantError{Problem: fmt.Sprintf("invalid session row %q", r.key)}
	}
}

func (r row) isAttachment() bool {
	return len(r.key) > rowPrefixBytes && r.key[0] == rowAttachment && len(r.value) == 0
}

func (r row) isDetachment() bool {
	const keyBytes = rowPrefixBytes + 8 // the key ends with the number of the detachment
	return len(r.key) == keyBytes && r.key[0] == rowDetachment && lease.ValidateKey(string(r.value)) == nil
}

func (r row) isSession() bool {
	return len(r.key) == rowPrefixBytes && (r.key[0] == rowLive || r.key[0] == rowTombstone)
}

// session checks the row of a session or of a tombstone (an expired session), and adds it to sum.
func (c *sessionChecker) session(m *meta, r row, sum *hashSum) error {
	s, err := decodeSession(r)
	if err != nil {
		return err
	}

	expired := s.expiredAt(m.now)
	isTombstone := r.key[0] == rowTombstone
	// An expired session is kept only while a lease or a detachment refers to it, and has acknowledged all its
	// detachments.
	invalidTombstone := expired && (!s.referenced() || s.detachments.backlog() > 0)
	switch {
	case s.ID == 0 || s.ID > m.lastSession:
		return s.broken("was never opened")
	case s.Until > min(m.latestEnd, m.now.Add(s.TTL)): // after the latest expiry so far, or over a TTL from now
		return s.broken("expires too late")
	case expired != isTombstone || invalidTombstone:
		return s.broken("has a row that contradicts its expiry")
	case !expired:
		c.live++
	}

	c.detachments += detachmentHash(s.ID, s.detachments.last) - detachmentHash(s.ID, s.detachments.trimmed)
	c.leases += s.Leases * sessionHash(s.ID)
	sum.add(valueHash(r.key, r.value))
	return nil
}

// record subtracts an attached lease from the balances.
func (c *sessionChecker) record(r lease.Record) {
	if r.Session != 0 {
		c.attachments -= xxhash.Sum64String(rowKey(rowAttachment, r.Session, r.Key))
		c.leases -= sessionHash(r.Session)
	}
}

// end checks that all balances are zero, and that m has the right number of sessions.
func (c *sessionChecker) end(m *meta) error {
	if *c != (sessionChecker{live: m.sessions}) {
		return &InvariantError{Problem: "the sessions do not match their count, their detachments or the attached records"}
	}
	return nil
}
