package fsm

import (
	"fmt"
	"slices"
)

// sessionBuffer is the part of the [writeBuffer] that holds the sessions bucket. That has a row for each session, for
// each lease that is attached to one, and for each detachment (see [detachmentLog]).
type sessionBuffer struct {
	// These two implement [priorSessions]. The reader sees the rows of all complete entries.
	sessionReader
	*sessionIndex

	changedRows []row // by the current entry
	bytes       int   // the approximate memory of the buffered rows
	scratch     []byte
}

// apply stores the effects of an entry. It updates m.sum, which includes the hash of each session and detachment.
func (b *sessionBuffer) apply(e sessionEffects, m *meta) error {
	for _, r := range e.detached {
		m.sum.add(valueHash(r.key, r.value))
		b.changedRows = append(b.changedRows, r)
		b.bytes += len(r.value)
	}
	for _, s := range e.changed {
		if err := b.set(s, m); err != nil {
			return err
		}
	}
	return nil
}

// finishEntry returns the rows that the current entry has changed, in a slice that is valid until the next entry.
// The caller must publish them, which adds them to b.buffered.
func (b *sessionBuffer) finishEntry() []row {
	changed := b.changedRows
	b.changedRows = b.changedRows[:0]
	return changed
}

// writes returns the changes to the state file, in key order.
func (b *sessionBuffer) writes() (writes []keyValue) {
	for r := range b.buffered.Scan {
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
		b.changedRows = append(b.changedRows, deletedRow(rowKey(rowAttachment, from, c.key())))
	}
	if from != to && to != 0 {
		b.changedRows = append(b.changedRows, row{rowKey(rowAttachment, to, c.key()), []byte{}})
	}
}

// deletedRow returns the change that deletes the row with that key.
func deletedRow(key string) row { return row{key: key} }

// set stores s. An expired session stays as a "tombstone" row while a record or a detachment still refers to it,
// and is removed after that.
//
// Call it at most once per session in a log entry. b.find() sees only the rows of earlier entries, so a second call
// would subtract the same old hash again.
func (b *sessionBuffer) set(s session, m *meta) error {
	old, err := b.find(s.ID)
	if err != nil {
		return err
	}

	next := row{key: rowKey(rowLive, s.ID, "")}
	live := !s.expiredAt(m.now)
	if !live {
		next.key = rowKey(rowTombstone, s.ID, "")
	}
	// Remove the previous version, and the detachments that s has discarded ("trimmed") since.
	if old.exists() {
		before, err := decodeSession(old)
		if err != nil {
			return err
		}
		if err := b.deleteDetachments(before, s.detachments.trimmed, &m.sum); err != nil {
			return err
		}
		b.sessionIndex.remove(before)
		m.sum.subtract(valueHash(old.key, old.value))
		if old.key != next.key { // the session has just expired
			b.changedRows = append(b.changedRows, deletedRow(old.key))
		}
	}

	// Add the new version. If there is none, next.value stays nil, which deletes the row and has a hash of
	// zero.
	if live || s.referenced() {
		rowKind := next.key[0]
		b.sessionIndex.add(rowKind, s)
		b.scratch = appendSession(b.scratch[:0], s)
		next.value = slices.Clone(b.scratch)
	}

	m.sum.add(valueHash(next.key, next.value))
	b.changedRows = append(b.changedRows, next)
	b.bytes += len(next.value)
	return nil
}

// deleteDetachments deletes the remaining detachments of s up to number last, and subtracts their hashes from sum.
func (b *sessionBuffer) deleteDetachments(s session, last uint64, sum *hashSum) error {
	deleted := s.detachments.trimmed
	for r := range b.detachments(s.ID, detachmentRange{after: s.detachments.trimmed, last: last}) {
		sum.subtract(valueHash(r.key, r.value))
		b.changedRows = append(b.changedRows, deletedRow(r.key))
		deleted++
	}
	if b.file.err == nil && deleted != last {
		return &CorruptStateError{
			Where:   fmt.Sprintf("session %d", s.ID),
			Problem: fmt.Sprintf("detachment %d is missing", deleted+1),
		}
	}
	return b.file.err
}
