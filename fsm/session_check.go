package fsm

import (
	"fmt"

	"github.com/cespare/xxhash/v2"

	"github.com/leasenode/leasenode/lease"
)

// sessionChecker checks the sessions bucket against the meta and the records, in constant memory.
type sessionChecker struct {
	live uint64
	// The rows add hashes to attachments and leases, and the records subtract the same ones.
	attachments, leases uint64
	// Each session adds a hash for the range of its detachments, and their rows subtract it step by step.
	detachments uint64
}

func sessionHash(id lease.SessionID) uint64 { return xxhash.Sum64String(rowKey(rowLive, id, "")) }

func detachmentHash(id lease.SessionID, n uint64) uint64 {
	return xxhash.Sum64String(detachmentKey(id, n))
}

// row checks r, and adds it to sum unless it is derived from a record.
func (c *sessionChecker) row(m *meta, r row, sum *hashSum) error {
	switch {
	case len(r.key) > rowPrefixBytes && r.key[0] == rowAttachment && len(r.value) == 0:
		c.attachments += xxhash.Sum64String(r.key)
		return nil
	case len(r.key) == rowPrefixBytes+8 && r.key[0] == rowDetachment && lease.ValidateKey(string(r.value)) == nil:
		id := rowSession(r.key)
		n := (&reader{in: r.key, off: rowPrefixBytes}).fixed64()
		c.detachments -= detachmentHash(id, n) - detachmentHash(id, n-1)
		sum.add(valueHash(r.key, r.value))
		return nil
	case len(r.key) != rowPrefixBytes || r.key[0] != rowLive && r.key[0] != rowTombstone:
		return &InvariantError{Problem: fmt.Sprintf("invalid session row %q", r.key)}
	}
	s, err := decodeSession(r)
	if err != nil {
		return err
	}
	expired := s.expiredAt(m.now)
	switch {
	case s.ID == 0 || s.ID > m.lastSession:
		return s.broken("was never opened")
	case s.Until > min(m.latestEnd, m.now.Add(s.TTL)):
		return s.broken("expires too late")
	case expired != (r.key[0] == rowTombstone) || expired && (!s.referenced() || s.backlog() > 0):
		return s.broken("has a row that contradicts its expiry")
	case !expired:
		c.live++
	}
	c.detachments += detachmentHash(s.ID, s.detachments) - detachmentHash(s.ID, s.trimmed)
	c.leases += s.Leases * sessionHash(s.ID)
	sum.add(valueHash(r.key, r.value))
	return nil
}

func (c *sessionChecker) record(r lease.Record) {
	if r.Session != 0 {
		c.attachments -= xxhash.Sum64String(rowKey(rowAttachment, r.Session, r.Key))
		c.leases -= sessionHash(r.Session)
	}
}

// end must follow all rows and records.
func (c *sessionChecker) end(m *meta) error {
	if *c != (sessionChecker{live: m.sessions}) {
		return &InvariantError{Problem: "the sessions do not match their count, their detachments or the attached records"}
	}
	return nil
}
