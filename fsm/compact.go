package fsm

import (
	"context"
	"errors"
	"fmt"

	"github.com/hashicorp/raft"
)

// A bbolt file never shrinks. After many keys have been retired, the state file is rebuilt the way
// a restart rebuilds it: load a verified copy of the state, then apply the entries that follow.

// errBacklogFull means that entries were applied faster than a compaction could follow.
var errBacklogFull = errors.New("too many entries were applied during the compaction")

// backlog holds the entries that were applied since a compaction began, and that the new file lacks.
type backlog struct {
	entries []*raft.Log
	// pending is the size of entries. left is how many more bytes the compaction accepts in total,
	// which limits both its memory and its duration; it is negative after an overflow.
	pending, left int
}

// backlogEntryOverhead is roughly the memory of an entry in addition to its data.
const backlogEntryOverhead = 128

func (b *backlog) add(entries []*raft.Log) {
	for _, entry := range entries {
		size := len(entry.Data) + backlogEntryOverhead
		if b.left < size {
			b.entries, b.left = nil, -1
			return
		}
		// A copy: on the leader, entry points into raft's future, which has the response.
		b.entries, b.pending, b.left = append(b.entries, new(*entry)), b.pending+size, b.left-size
	}
}

// Compact returns the space of removed records to the file system, if enough have been removed
// (see [Limits]). Entries are applied meanwhile. After an error the old file remains in use. A
// [*CorruptStateError] in that file also stops the FSM, as in [FSM.CheckIntegrity].
func (f *FSM) Compact(ctx context.Context) error {
	before := f.Bytes()
	next, err := f.beginCompaction(before)
	if next == nil {
		return err
	}
	swapped, err := f.rebuild(ctx, next)
	if swapped {
		f.logger.Info("compacted the state file after keys were retired", "bytes_before", before, "bytes", f.Bytes())
		return nil
	}
	f.writeMu.Lock()
	if f.backlog == next.backlog {
		f.backlog = nil
	}
	f.writeMu.Unlock()
	f.endUse(next.file)
	if err != nil {
		return fmt.Errorf("compacting the state file: %w", err)
	}
	return nil
}

// compaction is a state file that is being rebuilt.
type compaction struct {
	file    *stateFile
	meta    meta // of file
	backlog *backlog
	// removedBytes is the size of the records that were copied to file, and then removed.
	removedBytes int64
}

// beginCompaction starts the backlog. It returns nil if no compaction is due for a file of that size.
func (f *FSM) beginCompaction(size int64) (*compaction, error) {
	f.writeMu.Lock()
	defer f.writeMu.Unlock()
	removed := f.removedBytes
	if f.buffer != nil {
		removed += f.buffer.removedBytes
	}
	if f.file == nil || f.backlog != nil || removed < f.limits.CompactBytes || removed < size/f.limits.CompactRatio {
		return nil, nil
	}
	file, err := f.createFile()
	if err != nil {
		return nil, err
	}
	f.backlog = &backlog{left: f.limits.BacklogBytes}
	return &compaction{file: file, backlog: f.backlog}, nil
}

// rebuild fills the new file, and reports whether it has become the state file. It has not, without
// an error, if the FSM has restored a snapshot or was closed meanwhile.
func (f *FSM) rebuild(ctx context.Context, c *compaction) (swapped bool, err error) {
	c.meta, err = f.load(c.file, func(into loader) (m meta, err error) {
		err = f.scan(func(tx *readTx) error {
			m = tx.meta
			return scanState(tx, into, func(byte, []byte) error { return context.Cause(ctx) })
		})
		return m, err
	})
	for err == nil {
		f.yield()
		if ctx.Err() != nil {
			return false, context.Cause(ctx)
		}
		var entries []*raft.Log
		if entries, swapped, err = f.trySwap(c); len(entries) == 0 {
			break
		}
		err = f.replay(c, entries)
	}
	return swapped, err
}

// trySwap finishes the compaction if the backlog is short enough to apply under the lock. Otherwise
// it returns the backlog.
func (f *FSM) trySwap(c *compaction) (entries []*raft.Log, swapped bool, err error) {
	f.writeMu.Lock()
	defer f.writeMu.Unlock()
	switch b := c.backlog; {
	case f.backlog != b || f.failure() != nil:
		return nil, false, f.failure()
	case b.left < 0:
		return nil, false, errBacklogFull
	case b.pending > f.limits.SwapBytes:
		entries, b.entries, b.pending = b.entries, nil, 0
		return entries, false, nil
	}
	if err := f.replay(c, c.backlog.entries); err != nil {
		return nil, false, err
	}
	if current := f.applied.latest(); c.meta != current {
		return nil, false, fmt.Errorf("the new file, at index %d, differs from the state at index %d", c.meta.index, current.index)
	}
	var old *stateFile
	f.applied.committed(func() { old = f.swap(c.file) })
	if err := f.release(old); err != nil {
		f.logger.Warn("cannot delete an old state file", "error", err)
	}
	f.removedBytes = c.removedBytes
	return nil, true, nil
}

// replay applies entries to the new file.
func (f *FSM) replay(c *compaction, entries []*raft.Log) error {
	// The backlog began before the state was copied.
	entries = entriesAfter(entries, c.meta.index)
	for len(entries) > 0 {
		b, err := f.newWriteBuffer(c.file, newAppliedView(c.meta))
		if err != nil {
			return err
		}
		for ; err == nil && len(entries) > 0 && !b.full(); entries = entries[1:] {
			_, _, err = b.apply(entries[0])
		}
		if err == nil {
			err = b.commit()
		}
		if err != nil {
			b.rollback()
			return err
		}
		c.meta, c.removedBytes = b.meta, c.removedBytes+b.removedBytes
	}
	return nil
}
