package fsm

import (
	"encoding/binary"
	"slices"

	"github.com/leasenode/leasenode/lease"
)

// historyBuffer is the part of the [writeBuffer] that holds one of the two buckets with the history of all keys.
//
// The bucket has an entry for each log entry with operations that belong in it. Its key is the log index, and its
// value lists those operations. New entries are added at the end, and the oldest are removed.
type historyBuffer struct {
	file    *storeTx
	bucket  int
	maxTrim int // the most entries to remove for one log entry

	added, removed []keyValue
	// oldest is a cursor in the state file, at the next entry to remove. It is nil until the first removal.
	oldest *cursor

	// These are reused only to avoid allocations.
	scratch    []byte
	references []operationRef
}

// writes returns the changes to the state file, in key order.
func (b *historyBuffer) writes() []keyValue { return slices.Concat(b.removed, b.added) }

// apply adds the operations of the current log entry, except detachments, which have no history. If the bucket then
// exceeds the setting HistoryOperations, its oldest entries are removed. The new entry stays even if it alone is too
// large. apply updates m.operationCounts.
func (b *historyBuffer) apply(changes []change, m *meta) error {
	references := b.references[:0]
	for _, c := range changes {
		if c.op != lease.OpDetach && historyBucketFor(c.op) == b.bucket {
			references = append(references, operationRef{ordinal: c.position.Ordinal, key: c.key(), retired: c.retired})
		}
	}

	b.references = references
	if len(references) == 0 {
		return nil
	}

	b.scratch = appendReferences(b.scratch[:0], references)
	b.added = append(b.added, keyValue{historyKey(m.index), slices.Clone(b.scratch)})
	added := uint64(len(references))
	m.operationCounts[b.bucket] += added
	return b.trim(m, max(m.settings.HistoryOperations, added))
}

// historyBucketFor returns the bucket that holds operations of that kind.
func historyBucketFor(op lease.Op) int {
	if op == lease.OpRenew {
		return renewalsBucket
	}
	return lifecycleBucket
}

// trim removes the oldest entries of the bucket while it has more than limit operations.
func (b *historyBuffer) trim(m *meta, limit uint64) error {
	total := &m.operationCounts[b.bucket]
	for range b.maxTrim {
		if *total <= limit {
			break
		}
		key, value, err := b.removeOldest()
		if err != nil {
			return err
		}

		// The value begins with the number of its operations.
		r := &reader{in: string(value[:min(len(value), binary.MaxVarintLen64)])}
		removed := r.uvarint()
		*total -= min(*total, removed)
		if r.err != nil {
			return corruptHistory(key, r.err)
		}
	}
	return nil
}

// removeOldest removes and returns the first entry of the bucket. That is in the state file or, once all entries
// there have been removed, among those that this buffer has added.
func (b *historyBuffer) removeOldest() (key, value []byte, err error) {
	if b.oldest == nil {
		b.oldest = b.file.seek(b.bucket, nil)
	}
	key, value = b.oldest.next()
	if key != nil {
		b.removed = append(b.removed, keyValue{key: slices.Clone(key)})
	} else if len(b.added) > 0 {
		key = b.added[0].key
		value = b.added[0].value
		b.added = b.added[1:]
	}
	return key, value, b.file.err
}
