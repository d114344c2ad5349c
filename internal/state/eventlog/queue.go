package eventlog

import (
	"sync"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/lease"
)

// AppliedEntry is the effect of one log entry.
type AppliedEntry struct {
	// Index is the log index. Invariant: ascending.
	Index uint64
	// Now is the cluster clock after it. Invariant: never descending.
	Now lease.Instant
	// Wall is the wall clock of its proposer, in nanoseconds since 1970. Invariant: it is
	// set if the entry can have events.
	Wall uint64
	// ExpiredSessions are the sessions that expire at Now, except those without leases. They expire before Changes take
	// effect.
	ExpiredSessions []lease.SessionID
	// Changes are the granted operations, in order.
	Changes []RecordChange
	// Bytes is the approximate memory that the entry keeps alive.
	Bytes int
}

// RecordChange is one granted operation.
type RecordChange struct {
	Op lease.Op
	// Before and After are the key's record around the operation, and must not be modified. Before is nil for a new
	// key. For a renewal, After omits the attributes.
	Before, After *lease.Record
	// InSession is set if After is attached to an unexpired session.
	InSession bool
	// By is who evicted the owner or retired the key; empty for other operations, or if it is
	// not known.
	By string
}

// queue passes applied entries from the state machine to the goroutine that generates their events. It is safe
// for concurrent use.
//
// The state machine must never wait. So if the queue exceeds maxBytes, it is "invalidated": it drops all
// entries, including new ones, until the consumer calls revalidate and rereads the state.
type queue struct {
	maxBytes int

	mu        sync.Mutex
	changed   sync.Cond // wakes entriesUpTo when lastAdded, invalidated or closed changes
	entries   []AppliedEntry
	first     int // entries[:first] have been popped
	bytes     int
	lastAdded uint64 // the index of the last entry ever added
	// invalidated is set when entries were dropped, so the log must resynchronize with the state.
	invalidated bool
	closed      bool
	ready       chan struct{} // has a token if there may be something to process
}

func newQueue(maxBytes int) *queue {
	q := &queue{maxBytes: maxBytes, ready: make(chan struct{}, 1)}
	q.changed.L = &q.mu
	return q
}

// add appends entries. On overflow it drops all entries and invalidates the queue.
func (q *queue) add(entries []AppliedEntry) {
	q.mu.Lock()
	for _, e := range entries {
		q.bytes += e.Bytes
	}
	q.lastAdded = entries[len(entries)-1].Index
	// A queue that is already invalidated drops these entries too. Invalidating it again sets q.bytes back to 0.
	if q.bytes > q.maxBytes || q.invalidated {
		q.invalidateLocked()
	}
	if !q.invalidated && !q.closed {
		q.entries = append(q.entries, entries...)
	}
	q.changed.Broadcast()
	q.mu.Unlock()
	wakeup.Signal(q.ready)
}

// invalidate drops all entries and makes the log resynchronize.
func (q *queue) invalidate() {
	q.mu.Lock()
	q.invalidateLocked()
	q.changed.Broadcast()
	q.mu.Unlock()
	wakeup.Signal(q.ready)
}

func (q *queue) invalidateLocked() {
	q.invalidated = true
	q.entries = nil
	q.first = 0
	q.bytes = 0
}

// popResult says whether [queue.pop] has returned an entry, and if not, why.
type popResult int

const (
	popped popResult = iota
	queueEmpty
	queueInvalidated
	queueClosed
)

// pop removes and returns the oldest entry.
func (q *queue) pop() (e AppliedEntry, result popResult) {
	q.mu.Lock()
	defer q.mu.Unlock()
	switch {
	case q.closed:
		return AppliedEntry{}, queueClosed
	case q.invalidated:
		return AppliedEntry{}, queueInvalidated
	case q.first == len(q.entries):
		return AppliedEntry{}, queueEmpty
	}
	e = q.entries[q.first]
	q.entries[q.first] = AppliedEntry{}
	q.bytes -= e.Bytes
	q.first++
	if q.first == len(q.entries) {
		q.entries = q.entries[:0]
		q.first = 0
	}
	return e, popped
}

// size returns the approximate memory of the queued entries.
func (q *queue) size() int {
	q.mu.Lock()
	defer q.mu.Unlock()
	return q.bytes
}

// revalidate makes the queue accept entries again. The caller must read the state afterward, so that every entry is in
// that state, in the queue, or in both.
func (q *queue) revalidate() {
	q.mu.Lock()
	defer q.mu.Unlock()
	q.invalidated = false
}

// entriesUpTo waits until the entry at index has been added, and returns all queued entries, including later ones. It
// reports false if the queue is invalidated or closed. The slice is valid until the next pop.
//
// The caller has seen the state at index. The state machine makes an entry visible just before it adds it here, so the
// wait is short.
func (q *queue) entriesUpTo(index uint64) (waiting []AppliedEntry, ok bool) {
	q.mu.Lock()
	defer q.mu.Unlock()
	for q.lastAdded < index && !q.invalidated && !q.closed {
		q.changed.Wait()
	}
	if q.invalidated || q.closed {
		return nil, false
	}
	return q.entries[q.first:], true
}

func (q *queue) close() {
	q.mu.Lock()
	q.closed = true
	q.invalidateLocked()
	q.changed.Broadcast()
	q.mu.Unlock()
}
