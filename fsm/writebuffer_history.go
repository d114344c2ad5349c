package fsm

import (
	"encoding/binary"
	"slices"

	"github.com/leasenode/leasenode/lease"
)

// This file maintains the history of all keys in the [writeBuffer], which holds the changes that are not yet in
// the state file (b.file).
//
// The history consists of two indexes, each in its own bucket: [renewals], and [lifecycle] for all other operations.
// An index has one entry for each log entry with such operations. Its key is the log index, and its value lists a
// [reference] to each operation. New entries are added at the end, and the oldest are removed.

// indexBuffer has the changes to an index of operations.
type indexBuffer struct {
	added, removed []keyValue
	// oldest is a cursor in the state file, at the next entry to remove. It is nil until the first removal.
	oldest *cursor
}

// indexOperations adds the operations of the current log entry to the index in that bucket, except detachments, which
// have no history. If the index then exceeds the setting HistoryOperations, its oldest entries are removed. The new
// entry stays even if it alone is too large.
func (b *writeBuffer) indexOperations(bucket int, changes []change) error {
	references := b.references[:0]
	for _, c := range changes {
		if c.op != lease.OpDetach && indexFor(c.op) == bucket {
			references = append(references, reference{ordinal: c.position.Ordinal, key: c.key(), retired: c.retired})
		}
	}

	b.references = references
	if len(references) == 0 {
		return nil
	}

	index := &b.indexes[bucket]
	b.scratch = appendReferences(b.scratch[:0], references)
	index.added = append(index.added, keyValue{indexKey(b.meta.index), slices.Clone(b.scratch)})
	added := uint64(len(references))
	b.meta.operationCounts[bucket] += added
	return b.trimIndex(bucket, max(b.meta.settings.HistoryOperations, added))
}

// indexFor returns the index that holds operations of that kind.
func indexFor(op lease.Op) int {
	if op == lease.OpRenew {
		return renewals
	}
	return lifecycle
}

// trimIndex removes the oldest entries of an index while it has more than limit operations. One call removes
// at most [Limits].TrimEntries.
func (b *writeBuffer) trimIndex(bucket int, limit uint64) error {
	total := &b.meta.operationCounts[bucket]
	for range b.limits.TrimEntries {
		if *total <= limit {
			break
		}
		key, value, err := b.removeOldest(bucket)
		if err != nil {
			return err
		}

		// The value begins with the number of its operations.
		r := &reader{in: string(value[:min(len(value), binary.MaxVarintLen64)])}
		removed := r.uvarint()
		*total -= min(*total, removed)
		if r.err != nil {
			return corruptIndex(key, r.err)
		}
	}
	return nil
}

// removeOldest removes and returns the first entry of an index. That is in the state file or, once all entries
// there have been removed, among those that this buffer has added.
func (b *writeBuffer) removeOldest(bucket int) (key, value []byte, err error) {
	index := &b.indexes[bucket]
	if index.oldest == nil {
		index.oldest = b.file.seek(bucket, nil)
	}
	key, value = index.oldest.next()
	if key != nil {
		index.removed = append(index.removed, keyValue{key: slices.Clone(key)})
	} else if len(index.added) > 0 {
		key = index.added[0].key
		value = index.added[0].value
		index.added = index.added[1:]
	}
	return key, value, b.file.err
}
