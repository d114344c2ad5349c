package fsm

import (
	"encoding/binary"
	"slices"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// historyBuffer holds the changes to one history bucket until the [writeBuffer] writes them to the state file. The
// history of all keys has two such buckets: one for renewals, and "lifecycle" for all other operations.
//
// A row of the bucket maps the index of a log entry to a list of its operations. New rows are added at the end, and the
// oldest are removed.
type historyBuffer struct {
	file    *storeTx
	bucket  int
	maxTrim int // the most rows to remove for one log entry

	added, removed []keyValue
	// oldest is a cursor in the state file, at the next row to remove. It is nil until the first removal.
	oldest *cursor

	// These are reused only to avoid allocations.
	scratch    []byte
	references []operationRef
}

// writes returns the changes to the state file, in key order.
func (b *historyBuffer) writes() []keyValue { return slices.Concat(b.removed, b.added) }

// apply adds a row with the operations of the current log entry that belong in this bucket, and counts them in
// m.operationCounts. It then removes the oldest rows that exceed the setting HistoryOperations.
func (b *historyBuffer) apply(changes []change, m *meta) error {
	references := b.references[:0]
	for _, c := range changes {
		isRecorded := c.op != protocol.OpDetach // detaching a lease from its session appears in no history
		if isRecorded && historyBucketFor(c.op) == b.bucket {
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
	limit := max(m.settings.HistoryOperations, added) // the new row stays even if it alone is too large
	return b.trim(m, limit)
}

// historyBucketFor returns the bucket that holds operations of that kind.
func historyBucketFor(op lease.Op) int {
	if op == lease.OpRenew {
		return renewalsBucket
	}
	return lifecycleBucket
}

// trim removes the oldest rows of the bucket while it has more than limit operations.
func (b *historyBuffer) trim(m *meta, limit uint64) error {
	total := &m.operationCounts[b.bucket]
	for range b.maxTrim { // any further excess is left for the next log entries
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

// removeOldest removes and returns the first row of the bucket. It takes rows from the state file and, once none is
// left there, from b.added.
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
