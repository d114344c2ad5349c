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

// logStore is raft's log. Each entry is verified when it is read. The log is always one range without a gap: an append
// or a deletion that would leave one trips the [failStop], which stops the node, since it shows a bug in raft's use of
// the log.
//
// There is one exception (RW32). If a follower has the entries 1 to 5 and installs a snapshot up to 100, raft
// appends 101 next. The store then deletes 1 to 5 in the same change.
//
// Each write also stores an updated copy of the [metadata] record, the variable "next" below. next.first and next.last
// are the range of the log. Each entry includes the checksum of its predecessor, and the record has both ends of that
// chain: sumBeforeFirst and lastSum. All four are 0 if the log is empty.
//
// It is safe for concurrent use. Reads do not wait for writes.
type logStore struct {
	store    *store
	guard    *guardedBackend
	space    *freeSpace
	isLeader func() bool
	// replacing is set after entries were deleted at the end. The entries that replace them
	// must not be rejected for lack of space: raft would continue as if the old ones still
	// existed (RW33). Protected by store.writing.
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
	c, next, err := l.appendLocked(logs)
	if err != nil {
		return l.store.failStop.trip(opAppend, err)
	}

	// A leader appends a change of the cluster's members as a single entry, and raft adopts the change even if that
	// write fails (RW33). So a full disk must not reject this entry: it uses the space that [freeSpace] holds back.
	isLeaderConfiguration := len(logs) == 1 && logs[0].Type == raft.LogConfiguration && l.isLeader()
	if !isLeaderConfiguration {
		if err := l.admit(c, next); err != nil {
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

// admit returns an error if there is no disk space for c with the metadata record next.
func (l *logStore) admit(c LogChange, next *metadata) error {
	size := uint64(0)
	for _, e := range c.Put {
		size += uint64(len(e.Value))
	}

	if l.replacing {
		return nil
	}
	if err := l.space.admit(size); err != nil {
		return err
	}

	// l.space only estimates. The wal backend also allocates the space, and can find that it is gone.
	enough, err := l.guard.reserveSpace(c, next)
	if err == nil && !enough {
		err = l.space.exhausted()
	}
	return err
}

// appendLocked returns the change that appends logs, and the new metadata record. It writes nothing.
func (l *logStore) appendLocked(logs []*raft.Log) (LogChange, *metadata, error) {
	c := LogChange{}
	next := *l.store.metadata()
	if begin := logs[0].Index; next.last == 0 || begin != next.last+1 {
		overwrites := begin <= next.last
		leavesGap := begin > next.snapshotIndex+1 // no snapshot has the entry before begin
		if begin == 0 || overwrites || leavesGap {
			return c, nil, fmt.Errorf("entry %d does not follow entry %d, and snapshots end at %d",
				begin, next.last, next.snapshotIndex)
		}
		// The log is empty, or a snapshot covers the gap. Start over at begin.
		c.Delete = Range{next.first, next.last}
		next.first = begin
		next.sumBeforeFirst = 0
		next.lastSum = 0
		next.last = begin - 1
	}

	for _, log := range logs {
		if log.Index != next.last+1 {
			return c, nil, fmt.Errorf("entry %d does not follow entry %d", log.Index, next.last)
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
		next.first = 0
		next.last = 0
		next.sumBeforeFirst = 0
		next.lastSum = 0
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
		next.first = 0
		next.last = 0
		next.sumBeforeFirst = 0
		next.lastSum = 0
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
