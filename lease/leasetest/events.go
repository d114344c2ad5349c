package leasetest

import (
	"cmp"
	"slices"

	"github.com/leasenode/leasenode/lease"
)

// maxEvents is how many events a [Memory] retains. The latest entry is always retained in full.
const maxEvents = 10_000

// events is the watch event buffer of a [Memory], guarded by its mutex.
type events struct {
	expiries  []expiry      // pending expiries, sorted
	entries   []entryEvents // the latest, in log order
	kept      int           // the number of events in entries
	compacted uint64        // the highest compacted index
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

// changed records an operation's event and updates the key's expiry.
func (e *events) changed(s step, index uint64, op lease.Op, before, after lease.Record) {
	if at, found := slices.BinarySearchFunc(e.expiries, expiry{before.LeaseUntil, before.Key}, expiry.compare); found {
		e.expiries = slices.Delete(e.expiries, at, at+1)
	}
	if !after.ExpiredAt(s.now) {
		ends := expiry{after.LeaseUntil, after.Key}
		at, _ := slices.BinarySearchFunc(e.expiries, ends, expiry.compare)
		e.expiries = slices.Insert(e.expiries, at, ends)
	}
	e.add(s, lease.Event{Kind: lease.EventKindOf(op), Record: after, Index: index, At: s.now, Wall: s.wall})
}

// takeExpired removes and returns the expiries that are due at now, in order.
func (e *events) takeExpired(now lease.Instant) []expiry {
	n := 0
	for n < len(e.expiries) && e.expiries[n].at <= now {
		n++
	}
	over := slices.Clone(e.expiries[:n])
	e.expiries = slices.Delete(e.expiries, 0, n)
	return over
}

// add adds an event to the latest entry, or to a new one.
func (e *events) add(s step, event lease.Event) {
	last := len(e.entries) - 1
	if last < 0 || e.entries[last].index != event.Index {
		e.entries = append(e.entries, entryEvents{index: event.Index, now: s.now})
		last++
	}
	e.entries[last].events = append(e.entries[last].events, event)
	e.kept++
	for e.kept > maxEvents && len(e.entries) > 1 {
		e.drop()
	}
	if e.news != nil {
		close(e.news)
		e.news = nil
	}
}

// drop discards the oldest entry.
func (e *events) drop() {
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

// awaited returns a channel that is closed at the next event.
func (e *events) awaited() <-chan struct{} {
	if e.news == nil {
		e.news = make(chan struct{})
	}
	return e.news
}

// expireLocked emits the expiry events that precede an entry's operations. It is idempotent within
// an entry.
func (m *Memory) expireLocked(s step) {
	for _, over := range m.events.takeExpired(s.now) {
		m.events.add(s, lease.Event{
			Kind:   lease.Expired,
			Record: m.keys[over.key].record,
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
	if ends := m.events.expiries; len(ends) > 0 && ends[0].at <= now {
		s := m.stepLocked()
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
		m.events.drop()
	}
}
