package storage

import (
	"fmt"

	"github.com/hashicorp/raft"
)

// LogStore is a raft.LogStore that reports when a write has passed all checks, so that the caller can continue
// while the disk syncs.
type LogStore interface {
	raft.LogStore
	// Append is StoreLogs, but calls accepted() before it writes. After that, it cannot return a [*FullError].
	// accepted() must not block or write to the stores.
	Append(logs []*raft.Log, accepted func()) error
}

// logStore is raft's log. It verifies each entry that it reads, and never lets the log have a gap. If raft asks for an
// append or a deletion that would leave a gap, that is a bug, and the [failStop] stops the node.
//
// Each write stores a change of the entries together with a new [metadata] record, which has the range of the log. The
// entries are chained: each includes the checksum of its predecessor, and the record has both ends of the chain. For a
// log with the entries 5 to 9, the record has:
//
//	first           5
//	last            9
//	sumBeforeFirst  the checksum of entry 4, which has been deleted
//	lastSum         the checksum of entry 9
//
// While the disk is nearly full, the store rejects most appends. RWnn refers to docs/internals/raft-workarounds.md.
//
// It is safe for concurrent use. Reads do not wait for writes.
type logStore struct {
	store    *store
	space    *freeSpace
	isLeader func() bool
	// replacing is set from when a follower deletes the entries that conflict with the leader's log, until it has
	// appended their replacements. Protected by store.writing.
	replacing bool
}

// FirstIndex returns the index of the first entry, or 0 if there is none.
func (l *logStore) FirstIndex() (uint64, error) { return l.store.metadata().first, nil }

// LastIndex returns the index of the last entry, or 0 if there is none.
func (l *logStore) LastIndex() (uint64, error) { return l.store.metadata().last, nil }

// GetLog reads the entry at index into log. If there is none, the error is
// [raft.ErrLogNotFound]. If the entry is corrupt, it is an [*Error] that wraps a
// [*CorruptError].
func (l *logStore) GetLog(index uint64, log *raft.Log) error {
	v, err := l.store.entry(index)
	if err != nil {
		return err
	}
	decodeEntry(index, v, log)
	return nil
}

// StoreLog appends one entry.
func (l *logStore) StoreLog(log *raft.Log) error { return l.StoreLogs([]*raft.Log{log}) }

// StoreLogs appends entries, all or none, and returns when they are durable. While the disk is
// full, it returns a [*FullError] with nothing changed, except for a leader's configuration entry.
// Any other error has tripped the fail-stop.
func (l *logStore) StoreLogs(logs []*raft.Log) error { return l.Append(logs, func() {}) }

// Append implements [LogStore].
func (l *logStore) Append(logs []*raft.Log, accepted func()) error {
	if len(logs) == 0 {
		return nil
	}
	l.store.writing.Lock()
	defer l.store.writing.Unlock()

	if err := l.store.failStop.failure(); err != nil {
		return err
	}
	c, next, err := l.planAppendLocked(logs)
	if err != nil {
		return l.store.failStop.trip(opAppend, err)
	}

	if !l.mustAcceptLocked(logs) {
		if err := l.space.admit(c.putBytes()); err != nil {
			return err
		}
	}

	accepted()
	if err := l.store.write(c, next); err != nil {
		return err
	}
	l.replacing = false
	return nil
}

// mustAcceptLocked reports whether logs must be appended even on a full disk, using the space that [freeSpace] holds
// back. raft mishandles the failure of two kinds of append (RW33):
//
//   - A leader's change of the cluster's members. raft adopts the change even if the write fails.
//   - A follower's replacement of conflicting entries. raft would continue as if the deleted entries still existed.
func (l *logStore) mustAcceptLocked(logs []*raft.Log) bool {
	isLeaderConfiguration := len(logs) == 1 && logs[0].Type == raft.LogConfiguration && l.isLeader()
	return isLeaderConfiguration || l.replacing
}

// planAppendLocked returns the change that appends logs, and the new metadata record. It writes nothing.
func (l *logStore) planAppendLocked(logs []*raft.Log) (LogChange, *metadata, error) {
	c := LogChange{}
	next := *l.store.metadata()
	begin := logs[0].Index
	continuesLog := next.last != 0 && begin == next.last+1
	if !continuesLog {
		overwrites := begin <= next.last
		leavesGap := begin > next.snapshotIndex+1 // no snapshot has the entry before begin
		if begin == 0 || overwrites || leavesGap {
			return c, nil, fmt.Errorf("entry %d does not follow entry %d, and snapshots end at %d",
				begin, next.last, next.snapshotIndex)
		}
		// The log is empty, or a snapshot covers the gap, so start over at begin. For example, a follower has the
		// entries 1 to 5, and installs a snapshot up to 100. raft appends 101 next, and 1 to 5 are deleted (RW32).
		c.Delete = Range{next.first, next.last}
		next.restartLogAt(begin)
	}

	for _, log := range logs {
		if log.Index != next.last+1 {
			return c, nil, fmt.Errorf("entry %d does not follow entry %d", log.Index, next.last)
		}
		if log.Index == metadataIndex {
			return c, nil, fmt.Errorf("index %d is reserved for the metadata record", log.Index)
		}
		v, err := encodeEntry(log, next.lastSum)
		if err != nil {
			return c, nil, err
		}
		c.Put = append(c.Put, Entry{log.Index, v})
		next.last = log.Index
		next.lastSum = entrySum(v)
	}
	return c, &next, nil
}

// DeleteRange deletes any entries from low to high. raft deletes either a prefix covered by a
// snapshot, or a suffix that conflicts with the leader's log. Only the latter is rejected while the
// disk is full.
func (l *logStore) DeleteRange(low, high uint64) error {
	l.store.writing.Lock()
	defer l.store.writing.Unlock()
	if err := l.store.failStop.failure(); err != nil {
		return err
	}

	meta := l.store.metadata()
	low = max(low, meta.first)
	high = min(high, meta.last)
	if meta.first == 0 || low > high {
		return nil
	}

	switch {
	case low == meta.first && high <= meta.snapshotIndex:
		return l.deleteFrontLocked(high)
	case high == meta.last:
		// The entries that replace these cannot be rejected, so check now whether the disk is full.
		if err := l.space.admit(0); err != nil {
			return err
		}
		return l.deleteEndLocked(low)
	default:
		err := fmt.Errorf("cannot delete entries %d to %d of %d to %d: snapshots end at %d",
			low, high, meta.first, meta.last, meta.snapshotIndex)
		return l.store.failStop.trip(opDelete, err)
	}
}

// deleteFrontLocked deletes the entries up to high, which a snapshot covers.
func (l *logStore) deleteFrontLocked(high uint64) error {
	next := *l.store.metadata()
	c := LogChange{Delete: Range{next.first, high}}
	if high == next.last {
		next.clearLog()
		return l.store.write(c, &next)
	}

	v, err := l.store.entryLocked(high)
	if err != nil {
		return err
	}

	next.first = high + 1
	next.sumBeforeFirst = entrySum(v)
	return l.store.write(c, &next)
}

// deleteEndLocked deletes the entries from low on, which conflict with the leader's log.
func (l *logStore) deleteEndLocked(low uint64) error {
	next := *l.store.metadata()
	c := LogChange{Delete: Range{low, next.last}}
	if low == next.first {
		next.clearLog()
	} else {
		v, err := l.store.entryLocked(low - 1)
		if err != nil {
			return err
		}
		next.last = low - 1
		next.lastSum = entrySum(v)
	}

	if err := l.store.write(c, &next); err != nil {
		return err
	}
	l.replacing = true
	return nil
}

// restartLogAt prepares m for a new chain of entries, the first of which has the given index.
func (m *metadata) restartLogAt(index uint64) {
	m.first = index
	m.last = index - 1
	m.sumBeforeFirst = 0
	m.lastSum = 0
}

// clearLog makes m describe an empty log. m must be a copy that is not stored yet.
func (m *metadata) clearLog() {
	m.first = 0
	m.last = 0
	m.sumBeforeFirst = 0
	m.lastSum = 0
}
