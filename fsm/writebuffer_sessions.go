package fsm

import (
	"fmt"
	"slices"
)

// sessionBuffer is the part of the [writeBuffer] that holds the sessions bucket. That has a row for each session, for
// each lease that is attached to one, and for each detachment: a numbered notice that a lease has left its session.
type sessionBuffer struct {
	// These two implement [priorSessions]. The reader sees the rows of all complete entries.
	sessionReader
	*sessionIndex

	changedRows []row // by the current entry
	bytes       int   // the approximate memory of the buffered rows
	scratch     []byte
}

// apply stores the effects of an entry. It also updates m.sum, the sum of hashes by which nodes compare their states:
// the hash of a session or a detachment is added when its row is written, and subtracted when the row is replaced or
// deleted.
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
// The caller must publish them, which adds them to the reader.
func (b *sessionBuffer) finishEntry() []row {
	changed := b.changedRows
	b.changedRows = b.changedRows[:0]
	return changed
}

// writes returns the changes to the state file, in key order.
func (b *sessionBuffer) writes() (writes []keyValue) {
	for r := range b.sessionReader.buffered.Scan {
		writes = append(writes, keyValue{[]byte(r.key), r.value})
	}
	return writes
}

// moveAttachment updates the rows that list the leases of each session, if c moves a lease. ID 0 is no
// session.
func (b *sessionBuffer) moveAttachment(c change) {
	from := c.before.session()
	to := c.after.session()
	if from != to && from != 0 {
		b.deleteRow(rowKey(rowAttachment, from, c.key()))
	}
	if from != to && to != 0 {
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
	b.bytes += len(r.value)
}

// set stores s. An expired session stays as a "tombstone" row while a record or a detachment still refers to it,
// and is removed after that.
//
// Call it at most once per session in a log entry. The reader sees only the rows of earlier entries, so a second call
// would subtract the same old hash again.
func (b *sessionBuffer) set(s session, m *meta) error {
	old, err := b.sessionReader.find(s.ID)
	if err != nil {
		return err
	}

	var kind byte = rowLive
	if s.expiredAt(m.now) {
		kind = rowTombstone
	}
	key := rowKey(kind, s.ID, "")

	if old.exists() {
		if err := b.supersede(old, s, &m.sum); err != nil {
			return err
		}
		if old.key != key { // the session has just expired
			b.deleteRow(old.key)
		}
	}

	if kind == rowTombstone && !s.referenced() {
		b.deleteRow(key)
		return nil
	}
	b.sessionIndex.add(kind, s)
	b.scratch = appendSession(b.scratch[:0], s)
	b.putRow(row{key, slices.Clone(b.scratch)}, &m.sum)
	return nil
}

// supersede removes old, the previous row of s, from the index and from sum. It deletes the detachments that s has
// discarded ("trimmed") since.
func (b *sessionBuffer) supersede(old row, s session, sum *hashSum) error {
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

// deleteDetachments deletes the remaining detachments of s up to number last, and subtracts their hashes from sum.
func (b *sessionBuffer) deleteDetachments(s session, last uint64, sum *hashSum) error {
	lastDeleted := s.detachments.trimmed
	for r := range b.sessionReader.detachments(s.ID, detachmentRange{after: s.detachments.trimmed, last: last}) {
		sum.subtract(valueHash(r.key, r.value))
		b.deleteRow(r.key)
		lastDeleted++
	}
	if b.sessionReader.file.err == nil && lastDeleted != last {
		return &CorruptStateError{
			Where:   fmt.Sprintf("session %d", s.ID),
			Problem: fmt.Sprintf("detachment %d is missing", lastDeleted+1),
		}
	}
	return b.sessionReader.file.err
}
