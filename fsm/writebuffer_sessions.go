package fsm

import (
	"fmt"
	"slices"
)

// sessionBuffer is the part of the [writeBuffer] that collects changes to the sessions bucket of the state file. The
// bucket has a row (a key and a value) for:
//
//   - each session. After its expiry, the row is kept as a "tombstone" for as long as something refers to it.
//   - each lease that is attached to a session.
//   - each "detachment": a numbered notice to the holder that a lease has left its session, as after an eviction.
//
// For each log entry, the write buffer calls apply and moveAttachment, which add to changedRows, and then finishEntry.
//
// Nodes compare their states by a sum of hashes, meta.sum. So whenever a method writes or deletes the row of a session
// or a detachment, it also adds or subtracts the row's hash.
type sessionBuffer struct {
	// Together, the two embedded fields implement [priorSessions]: the sessions as they were before the current entry.
	sessionReader
	*sessionIndex

	changedRows []row  // the rows that the current entry has written or deleted
	scratch     []byte // reused to encode each session
}

// apply stores the detachments and the changed sessions of one log entry.
func (b *sessionBuffer) apply(e sessionEffects, m *meta) error {
	for _, r := range e.detached {
		b.putRow(r, &m.sum)
	}
	for _, s := range e.changed {
		if err := b.set(s, m); err != nil {
			return err
		}
	}
	return nil
}

// finishEntry returns the rows that the current entry has changed, in a slice that is valid until the next entry.
// They become visible to b.sessionReader only when the caller publishes them to the [appliedView].
func (b *sessionBuffer) finishEntry() []row {
	changed := b.changedRows
	b.changedRows = b.changedRows[:0]
	return changed
}

// moveAttachment updates the rows that list the leases of each session, if c attaches a lease to a session or detaches
// it from one. The session ID 0 stands for no session.
func (b *sessionBuffer) moveAttachment(c change) {
	from := c.before.session()
	to := c.after.session()
	if from == to {
		return
	}
	if from != 0 {
		b.deleteRow(rowKey(rowAttachment, from, c.key()))
	}
	if to != 0 {
		b.changedRows = append(b.changedRows, keyOnlyRow(rowKey(rowAttachment, to, c.key())))
	}
}

// deleteRow deletes the row with that key.
func (b *sessionBuffer) deleteRow(key string) {
	b.changedRows = append(b.changedRows, row{key: key, value: nil})
}

// keyOnlyRow returns a row whose key is all its content. Its value is empty, because nil would delete it.
func keyOnlyRow(key string) row { return row{key: key, value: []byte{}} }

// putRow stores r, and adds its hash to sum.
func (b *sessionBuffer) putRow(r row, sum *hashSum) {
	sum.add(valueHash(r.key, r.value))
	b.changedRows = append(b.changedRows, r)
}

// set replaces the row of session s. If s has expired, it writes a tombstone instead, or nothing if no lease or
// detachment refers to s any more.
//
// Call it at most once per session in a log entry. It finds the old row as it was before the entry, so a second call
// would subtract the same old hash again.
func (b *sessionBuffer) set(s session, m *meta) error {
	old, err := b.sessionReader.find(s.ID)
	if err != nil {
		return err
	}

	expired := s.expiredAt(m.now)
	var kind byte = rowLive
	if expired {
		kind = rowTombstone
	}
	key := rowKey(kind, s.ID, "")

	if old.exists() {
		if err := b.dropOldVersion(old, s, &m.sum); err != nil {
			return err
		}
		justExpired := old.key != key // the kind is part of the key, so the new row does not overwrite the old one
		if justExpired {
			b.deleteRow(old.key)
		}
	}

	if expired && !s.referenced() { // it needs no tombstone
		b.deleteRow(key)
		return nil
	}
	b.sessionIndex.add(kind, s)
	b.scratch = appendSession(b.scratch[:0], s)
	b.putRow(row{key, slices.Clone(b.scratch)}, &m.sum)
	return nil
}

// dropOldVersion removes old, the previous row of s, from the index and from sum. It also deletes the detachments that
// s no longer needs, which are those up to number s.detachments.trimmed.
func (b *sessionBuffer) dropOldVersion(old row, s session, sum *hashSum) error {
	before, err := decodeSession(old)
	if err != nil {
		return err
	}
	if err := b.deleteDetachments(before, s.detachments.trimmed, sum); err != nil {
		return err
	}
	b.sessionIndex.remove(before)
	sum.subtract(valueHash(old.key, old.value))
	return nil
}

// deleteDetachments deletes the detachments of s up to number last, and subtracts their hashes from sum. For example,
// if s.detachments.trimmed is 4 and last is 7, it deletes 5, 6 and 7. If one is missing, the state is corrupt.
func (b *sessionBuffer) deleteDetachments(s session, last uint64, sum *hashSum) error {
	lastDeleted := s.detachments.trimmed
	span := detachmentRange{after: lastDeleted, last: last}
	for r := range b.sessionReader.detachments(s.ID, span) {
		sum.subtract(valueHash(r.key, r.value))
		b.deleteRow(r.key)
		lastDeleted++
	}
	if err := b.sessionReader.file.err; err != nil { // a read error ends the loop early
		return err
	}
	if lastDeleted != last {
		return &CorruptStateError{
			Where:   fmt.Sprintf("session %d", s.ID),
			Problem: fmt.Sprintf("detachment %d is missing", lastDeleted+1),
		}
	}
	return nil
}
