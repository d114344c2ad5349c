package raftcompat

import (
	"sync"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// entryOverhead is roughly the disk space of an entry in addition to its data. Since even an empty entry counts
// for that much, a limit in bytes also limits the number of entries that a restart must read.
const entryOverhead = 512

// BoundedLog wraps raft's log store. It caches the newest entries up to a limit in bytes, which
// raft.LogCache lacks (RW06), tracks the size of every entry, and signals when the log reaches a
// threshold. It is safe for concurrent use.
type BoundedLog struct {
	raft.LogStore
	limits Limits

	mu    sync.RWMutex
	sizes entrySizes // running totals of the entry sizes, which deleting old entries does not lower
	// newest are the latest entries, consecutive; cached is their size in bytes. They alias
	// the data that raft passed in.
	newest []*raft.Log
	cached uint64
	// notifyAtTotal is the value of sizes.total at which grown is signaled.
	notifyAtTotal uint64
	grown         chan struct{}
}

// newBoundedLog reads the whole log once to record the entry sizes.
func newBoundedLog(inner raft.LogStore, limits Limits) (*BoundedLog, error) {
	l := &BoundedLog{LogStore: inner, limits: limits, grown: make(chan struct{}, 1)}
	first, err := inner.FirstIndex()
	if err != nil {
		return nil, err
	}

	last, err := inner.LastIndex()
	if err != nil {
		return nil, err
	}

	for i := first; first > 0 && i <= last; i++ { // first is 0 if the log is empty
		var entry raft.Log
		if err := inner.GetLog(i, &entry); err != nil {
			return nil, err
		}
		l.sizes.append(i, sizeOfEntry(&entry))
	}
	l.notifyAtTotal = l.sizes.total()
	return l, nil
}

func sizeOfEntry(entry *raft.Log) uint64 {
	return uint64(len(entry.Data)+len(entry.Extensions)) + entryOverhead
}

// GetLog implements raft.LogStore.
func (l *BoundedLog) GetLog(index uint64, entry *raft.Log) error {
	l.mu.RLock()
	if n := len(l.newest); n > 0 && index >= l.newest[0].Index && index <= l.newest[n-1].Index {
		*entry = *l.newest[index-l.newest[0].Index]
		l.mu.RUnlock()
		return nil
	}
	l.mu.RUnlock()
	return l.LogStore.GetLog(index, entry)
}

// StoreLog implements raft.LogStore.
func (l *BoundedLog) StoreLog(entry *raft.Log) error { return l.StoreLogs([]*raft.Log{entry}) }

// StoreLogs implements raft.LogStore.
func (l *BoundedLog) StoreLogs(entries []*raft.Log) error {
	if err := l.LogStore.StoreLogs(entries); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, entry := range entries {
		l.sizes.append(entry.Index, sizeOfEntry(entry))
		l.cacheLocked(entry)
	}
	if l.sizes.total() >= l.notifyAtTotal {
		wakeup.Signal(l.grown)
	}
	return nil
}

// cacheLocked adds the entry to the newest, and evicts the oldest beyond the limits.
func (l *BoundedLog) cacheLocked(entry *raft.Log) {
	if n := len(l.newest); n > 0 && entry.Index != l.newest[n-1].Index+1 {
		l.newest = nil
		l.cached = 0
	}
	// Cache a copy. On the leader, entry points into raft's future, and would keep the much larger response
	// alive.
	l.newest = append(l.newest, new(*entry))
	l.cached += sizeOfEntry(entry)
	for len(l.newest) > l.limits.CacheEntries || l.cached > l.limits.CacheBytes {
		l.cached -= sizeOfEntry(l.newest[0])
		l.newest[0] = nil // or the underlying array would keep the entry alive
		l.newest = l.newest[1:]
	}
}

// CachedSize returns the bytes of the cached entries.
func (l *BoundedLog) CachedSize() uint64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.cached
}

// DeleteRange implements raft.LogStore.
func (l *BoundedLog) DeleteRange(low, high uint64) error {
	l.mu.Lock()
	l.newest = nil
	l.cached = 0
	l.mu.Unlock()
	if err := l.LogStore.DeleteRange(low, high); err != nil {
		return err
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.sizes.remove(low, high)
	return nil
}

// After returns the size and the number of the entries after index.
func (l *BoundedLog) After(index uint64) (bytes, entries uint64) {
	l.mu.RLock()
	defer l.mu.RUnlock()
	if last := l.sizes.last(); last > index {
		entries = last - index
	}
	return l.sizes.total() - l.sizes.through(index), entries
}

// Tail returns the number of trailing entries that fit into bytes.
func (l *BoundedLog) Tail(bytes uint64) uint64 {
	l.mu.RLock()
	defer l.mu.RUnlock()
	return l.sizes.tail(bytes)
}

// NotifyAt arranges for Grown to be signaled once the entries after index reach the given size.
func (l *BoundedLog) NotifyAt(index, bytes uint64) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.notifyAtTotal = l.sizes.through(index) + bytes
	if l.sizes.total() >= l.notifyAtTotal {
		wakeup.Signal(l.grown)
	}
}

// Grown is signaled as arranged by [BoundedLog.NotifyAt]. It supports one receiver.
func (l *BoundedLog) Grown() <-chan struct{} { return l.grown }
