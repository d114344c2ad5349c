package fsm

import (
	"fmt"
	"slices"
)

// This file stores an entry's changes to sessions in the [writeBuffer].
//
// The sessions bucket has a row for each session, for each lease that is attached to one, and for each
// detachment: a numbered notice to the holder that a lease has left its session. The functions here append the
// new rows to b.changedRows, where a nil value is a deletion.
//
// b.meta.sum is the sum of hashes by which nodes compare their states. It covers sessions and detachments, so the
// hash of an old row is subtracted from it, and that of a new row is added.

// indexAttachment updates the rows that list the leases of each session, if c moves a lease. ID 0 is no
// session.
func (b *writeBuffer) indexAttachment(c change) {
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

// setSession stores s. An expired session stays as a "tombstone" row while a record or a detachment still refers to it,
// and is removed after that.
//
// Call it at most once per session in a log entry. b.find() sees only the rows of earlier entries, so a second call
// would subtract the same old hash again.
func (b *writeBuffer) setSession(s session) error {
	old, err := b.find(s.ID)
	if err != nil {
		return err
	}

	next := row{key: rowKey(rowLive, s.ID, "")}
	live := !s.expiredAt(b.meta.now)
	if !live {
		next.key = rowKey(rowTombstone, s.ID, "")
	}
	// Remove the previous version, and the detachments that s has discarded ("trimmed") since.
	if old.value != nil {
		before, err := decodeSession(old)
		if err != nil {
			return err
		}
		if err := b.deleteDetachments(before, s.trimmed); err != nil {
			return err
		}
		b.sessionIndex.remove(before)
		b.meta.sum.subtract(valueHash(old.key, old.value))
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

	b.meta.sum.add(valueHash(next.key, next.value))
	b.changedRows = append(b.changedRows, next)
	b.bytes += len(next.value)
	return nil
}

// deleteDetachments deletes the detachments with the numbers s.trimmed+1 to last. The earlier ones are gone already.
func (b *writeBuffer) deleteDetachments(s session, last uint64) error {
	deleted := s.trimmed
	for r := range b.detachments(s.ID, detachmentRange{after: s.trimmed, last: last}) {
		b.meta.sum.subtract(valueHash(r.key, r.value))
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
