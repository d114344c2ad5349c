package leasetest

import (
	"cmp"
	"slices"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file produces the events that the watches of a [Memory] deliver.
//
// Like a cluster, a Memory groups its changes into numbered log entries. m.index is the number of the latest
// entry, and an [entryTime] is when an entry is applied. No timer fires when a lease expires. Instead, the expiry
// event becomes part of the next entry, and tickLocked creates an entry for that purpose if necessary.

// maxEvents is how many events a [Memory] retains. The latest entry is always retained in full.
const maxEvents = 10_000

// events is the watch event buffer of a [Memory], guarded by its mutex.
type events struct {
	expiries  []expiry      // one for each lease whose end has not been reported, earliest first
	entries   []entryEvents // the latest, in log order
	kept      int           // the number of events in entries
	compacted uint64        // the index of the last entry that was discarded
	news      chan struct{} // closed at the next event; nil if nobody waits for it
}

// expiry is the time at which a key's lease expires.
type expiry struct {
	at  lease.Instant
	key string
}

func (e expiry) compare(f expiry) int {
	return cmp.Or(cmp.Compare(e.at, f.at), cmp.Compare(e.key, f.key))
}

// entryEvents are the events of one log entry.
type entryEvents struct {
	index  uint64
	now    lease.Instant
	events []lease.Event
}

// recordChange adds the event of an operation that changed a record from before to after. It also replaces the
// key's pending expiry, or removes it if the key is now free.
func (e *events) recordChange(s entryTime, index uint64, op lease.Op, before, after lease.Record) {
	if at, found := slices.BinarySearchFunc(e.expiries, expiry{before.LeaseUntil, before.Key}, expiry.compare); found {
		e.expiries = slices.Delete(e.expiries, at, at+1)
	}
	if !after.ExpiredAt(s.now) {
		pending := expiry{after.LeaseUntil, after.Key}
		at, _ := slices.BinarySearchFunc(e.expiries, pending, expiry.compare)
		e.expiries = slices.Insert(e.expiries, at, pending)
	}
	e.add(s, lease.Event{Kind: protocol.EventKindOf(op), Record: after, Index: index, At: s.now, Wall: s.wall})
}

// takeExpired removes and returns the expiries that are due at now, in order.
func (e *events) takeExpired(now lease.Instant) []expiry {
	n := 0
	for n < len(e.expiries) && e.expiries[n].at <= now {
		n++
	}
	due := slices.Clone(e.expiries[:n])
	e.expiries = slices.Delete(e.expiries, 0, n)
	return due
}

// add adds an event to the entry with its index, discards old entries beyond maxEvents, and wakes the watches.
func (e *events) add(s entryTime, event lease.Event) {
	last := len(e.entries) - 1
	if last < 0 || e.entries[last].index != event.Index {
		e.entries = append(e.entries, entryEvents{index: event.Index, now: s.now})
		last++
	}
	e.entries[last].events = append(e.entries[last].events, event)
	e.kept++
	for e.kept > maxEvents && len(e.entries) > 1 {
		e.dropOldest()
	}
	if e.news != nil {
		close(e.news)
		e.news = nil
	}
}

// dropOldest discards the oldest entry.
func (e *events) dropOldest() {
	e.compacted = e.entries[0].index
	e.kept -= len(e.entries[0].events)
	e.entries[0] = entryEvents{} // let the events be garbage-collected
	e.entries = e.entries[1:]
}

// after returns the kept entries after index.
func (e *events) after(index uint64) []entryEvents {
	at, _ := slices.BinarySearchFunc(e.entries, index+1, func(h entryEvents, index uint64) int {
		return cmp.Compare(h.index, index)
	})
	return e.entries[at:]
}

// nextEvent returns a channel that is closed at the next event.
func (e *events) nextEvent() <-chan struct{} {
	if e.news == nil {
		e.news = make(chan struct{})
	}
	return e.news
}

// expireLocked emits the expiry events that precede an entry's operations. It is idempotent within
// an entry.
func (m *Memory) expireLocked(s entryTime) {
	for _, due := range m.events.takeExpired(s.now) {
		m.events.add(s, lease.Event{
			Kind:   lease.Expired,
			Record: m.keys[due.key].record,
			Index:  m.index,
			At:     s.now,
			Wall:   s.wall,
		})
	}
}

// tickLocked creates an entry if any lease has expired, so that watches need not wait for the next
// operation. It returns the time up to which expiries have been emitted.
func (m *Memory) tickLocked() lease.Instant {
	now := m.nowLocked()
	if pending := m.events.expiries; len(pending) > 0 && pending[0].at <= now {
		s := m.beginEntryLocked()
		m.expireLocked(s)
		return s.now
	}
	return now
}

// Compact discards all retained events; normally the latest 10,000 are retained. A watch that needs
// a discarded event fails with a [*lease.CompactedError], or lists again if it set Sync.
func (m *Memory) Compact() {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.tickLocked()
	for len(m.events.entries) > 0 {
		m.events.dropOldest()
	}
}
