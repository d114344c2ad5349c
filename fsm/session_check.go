package fsm

import (
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file detects corruption in the sessions bucket of the state file, whenever the whole state is read, as for a
// snapshot. The bucket has four kinds of row:
//
//	live        an unexpired session
//	tombstone   an expired session that is kept because something still refers to it
//	attachment  a lease that a session extends
//	detachment  a numbered notice to the holder that a lease has left its session; old notices are deleted ("trimmed")

// sessionChecker checks that the sessions bucket agrees with the records, and with the state's counters in [meta]. Call
// addSessionRow() for each row, addLease() for each record, and finally checkTotals().
type sessionChecker struct {
	live uint64 // the number of unexpired sessions

	attachments balance // for each attachment row, the key's record must name that session
	leases      balance // a session with Leases = 3 must be named by 3 records
	detachments balance // a session with 6 detachments, of which 4 are trimmed, must have the rows 5 and 6
}

// balance compares two collections in constant memory, whatever their order. It adds the hash of each expected item,
// and subtracts the hash of each item that is found, so it ends at zero if they match.
type balance uint64

func (b *balance) expect(hash uint64) { *b += balance(hash) }
func (b *balance) found(hash uint64)  { *b -= balance(hash) }

func sessionHash(id lease.SessionID) uint64 { return xxhash.Sum64String(rowKey(rowLive, id, "")) }

// rangeHash hashes a range of a session's detachments, so that the hashes of adjacent ranges add up. A session can
// then expect all its detachments with one hash, although their rows are found one by one:
//
//	found row 5       h(5) - h(4)
//	found row 6       h(6) - h(5)
//	expected 5 to 6   h(6) - h(4), which is their sum
func rangeHash(id lease.SessionID, r detachmentRange) uint64 {
	return xxhash.Sum64String(detachmentKey(id, r.last)) - xxhash.Sum64String(detachmentKey(id, r.after))
}

// addSessionRow checks one row of the sessions bucket.
func (c *sessionChecker) addSessionRow(m *meta, r row) error {
	switch {
	case r.isAttachment():
		c.attachments.expect(xxhash.Sum64String(r.key))
		return nil
	case r.isDetachment():
		afterPrefix := reader{in: r.key, off: rowPrefixBytes}
		number := afterPrefix.fixed64()
		c.detachments.found(rangeHash(rowSession(r.key), detachmentRange{after: number - 1, last: number}))
		return nil
	case r.isSession():
		return c.session(m, r)
	default:
		return &InvariantError{Problem: fmt.Sprintf("invalid session row %q", r.key)}
	}
}

func (r row) isAttachment() bool {
	return len(r.key) > rowPrefixBytes && r.key[0] == rowAttachment && len(r.value) == 0
}

func (r row) isDetachment() bool {
	const keyBytes = rowPrefixBytes + 8 // the key ends with the number of the detachment
	return len(r.key) == keyBytes && r.key[0] == rowDetachment && protocol.ValidateKey(string(r.value)) == nil
}

func (r row) isSession() bool {
	return len(r.key) == rowPrefixBytes && (r.key[0] == rowLive || r.key[0] == rowTombstone)
}

// session checks and counts the row of a live session or of a tombstone, which is an expired one.
func (c *sessionChecker) session(m *meta, r row) error {
	s, err := decodeSession(r)
	if err != nil {
		return err
	}
	if err := checkSessionRow(m, s, r); err != nil {
		return err
	}

	if !s.expiredAt(m.now) {
		c.live++
	}
	c.detachments.expect(rangeHash(s.ID, detachmentRange{after: s.detachments.trimmed, last: s.detachments.last}))
	c.leases.expect(s.Leases * sessionHash(s.ID))
	return nil
}

// checkSessionRow checks s, which was decoded from r, against the state's clock and counters.
func checkSessionRow(m *meta, s session, r row) error {
	expired := s.expiredAt(m.now)
	isTombstone := r.key[0] == rowTombstone
	// An expired session must still be referenced by a lease or a detachment, or it would have been deleted. It must
	// also have no backlog of unacknowledged detachments.
	invalidTombstone := expired && (!s.referenced() || s.detachments.backlog() > 0)
	// No session outlasts the latest expiry that the state has recorded, or ends more than its TTL from now.
	maxUntil := min(m.latestEnd, m.now.Add(s.TTL))
	switch {
	case s.ID == 0 || s.ID > m.lastSession:
		return s.broken("was never opened")
	case s.Until > maxUntil:
		return s.broken("expires too late")
	case expired != isTombstone || invalidTombstone:
		return s.broken("has a row that contradicts its expiry")
	}
	return nil
}

// addLease counts the lease of r, if it is attached.
func (c *sessionChecker) addLease(r lease.Record) {
	if r.Session != 0 {
		c.attachments.found(xxhash.Sum64String(rowKey(rowAttachment, r.Session, r.Key)))
		c.leases.found(sessionHash(r.Session))
	}
}

// checkTotals checks that all balances are zero, and that m has the right number of sessions.
func (c *sessionChecker) checkTotals(m *meta) error {
	balanced := c.attachments == 0 && c.leases == 0 && c.detachments == 0
	if !balanced || c.live != m.sessions {
		return &InvariantError{Problem: "the sessions do not match their count, their detachments or the attached records"}
	}
	return nil
}
