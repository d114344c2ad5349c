package eventlog

import (
	"slices"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/state/query"
)

// This file decides which watchers to wake for an event, so that an event costs nothing for the watchers of
// other keys.
//
// A watcher that has read all events is "caught up". It sleeps in a wait list, together with the other watchers of
// the same key or prefix.
//
// Waking a watcher also moves its position forward to resumeAt, which is just before the new event. Suppose that it
// went to sleep at log entry 10, and its next event is in entry 900. The event log may have discarded entry 11 by then.
// Resuming from there, the watcher would fail as too slow, although it has missed nothing.

// subscriptionIndex finds the watchers that match an event, with one lookup for the key and one per
// prefix length in use. Only caught-up watchers wait in it. It is not safe for concurrent use.
type subscriptionIndex struct {
	lifecycleOnly filterTable // the watchers that want no renewals
	allEvents     filterTable
	// The events of a large log entry are published in several parts. midEntry has the watchers that caught up between
	// two parts. They must learn when the entry is complete, so each further part wakes them, and so does the end of
	// the entry, even if no event matches.
	midEntry waitList
}

// filterTable finds wait lists by key and by prefix.
type filterTable struct {
	keys, prefixes waitLists
	// lengths has the distinct lengths of the watched prefixes, ascending. If "a/" and "jobs/" are watched, an
	// event needs lookups only for the first 2 and the first 5 bytes of its key.
	lengths []prefixLength
}

// prefixLength counts the prefixes of one length.
type prefixLength struct{ length, prefixes int }

// waitList has the watchers of one key or prefix.
type waitList struct {
	watchers int // all of them, waiting or not
	waiting  []*watcher
}

func newSubscriptionIndex() subscriptionIndex {
	return subscriptionIndex{lifecycleOnly: newFilterTable(), allEvents: newFilterTable()}
}

func newFilterTable() filterTable {
	return filterTable{keys: waitLists{}, prefixes: waitLists{}}
}

func (x *subscriptionIndex) tableFor(filter query.KeyFilter) *filterTable {
	if filter.Renewals {
		return &x.allEvents
	}
	return &x.lifecycleOnly
}

// subscribe registers a watcher with that filter, and returns its wait list.
func (x *subscriptionIndex) subscribe(filter query.KeyFilter) *waitList {
	table := x.tableFor(filter)
	if filter.Key != "" {
		return table.keys.join(filter.Key)
	}
	if table.prefixes[filter.Prefix] == nil {
		table.countPrefix(len(filter.Prefix), 1)
	}
	return table.prefixes.join(filter.Prefix)
}

// unsubscribe removes a watcher with that filter.
func (x *subscriptionIndex) unsubscribe(filter query.KeyFilter) {
	table := x.tableFor(filter)
	if filter.Key != "" {
		table.keys.leave(filter.Key)
		return
	}
	table.prefixes.leave(filter.Prefix)
	if table.prefixes[filter.Prefix] == nil {
		table.countPrefix(len(filter.Prefix), -1)
	}
}

// waitLists has a list for each key or prefix, for as long as it has watchers.
type waitLists map[string]*waitList

func (lists waitLists) join(name string) *waitList {
	if lists[name] == nil {
		lists[name] = &waitList{}
	}
	lists[name].watchers++
	return lists[name]
}

func (lists waitLists) leave(name string) {
	lists[name].watchers--
	if lists[name].watchers == 0 {
		delete(lists, name)
	}
}

// countPrefix adds change, 1 or -1, to the number of watched prefixes of that length.
func (s *filterTable) countPrefix(length, change int) {
	at, found := slices.BinarySearchFunc(s.lengths, length, func(p prefixLength, length int) int {
		return p.length - length
	})
	if !found {
		s.lengths = slices.Insert(s.lengths, at, prefixLength{length: length})
	}
	s.lengths[at].prefixes += change
	if s.lengths[at].prefixes == 0 {
		s.lengths = slices.Delete(s.lengths, at, at+1)
	}
}

// wake wakes the watchers that match an event of that class and key. resumeAt must precede the event.
func (x *subscriptionIndex) wake(class int, key string, resumeAt position) {
	if class == lifecycle { // any event but a renewal
		x.lifecycleOnly.wakeMatching(key, resumeAt)
	}
	x.allEvents.wakeMatching(key, resumeAt)
}

func (s *filterTable) wakeMatching(key string, resumeAt position) {
	if list := s.keys[key]; list != nil {
		list.wakeAt(resumeAt)
	}
	for _, p := range s.lengths {
		if p.length > len(key) {
			return
		}
		if list := s.prefixes[key[:p.length]]; list != nil {
			list.wakeAt(resumeAt)
		}
	}
}

// wakeMidEntry wakes the watchers in x.midEntry.
func (x *subscriptionIndex) wakeMidEntry() { x.midEntry.wakeInPlace() }

// wakeAll wakes all watchers. All but those in x.midEntry move to resumeAt.
func (x *subscriptionIndex) wakeAll(resumeAt position) {
	x.wakeMidEntry()
	for _, table := range []*filterTable{&x.lifecycleOnly, &x.allEvents} {
		for _, list := range table.keys {
			list.wakeAt(resumeAt)
		}
		for _, list := range table.prefixes {
			list.wakeAt(resumeAt)
		}
	}
}

// wakeAt moves the waiting watchers forward to resumeAt, and wakes them.
func (s *waitList) wakeAt(resumeAt position) {
	for _, w := range s.waiting {
		if w.position.before(resumeAt) {
			w.position = resumeAt
		}
	}
	s.wakeInPlace()
}

// wakeInPlace empties the list, and signals its watchers.
func (s *waitList) wakeInPlace() {
	for i, w := range s.waiting {
		s.waiting[i] = nil
		w.slot = waitSlot{}
		wakeup.Signal(w.ready)
	}
	s.waiting = s.waiting[:0]
}

// add puts w on the wait list. w remembers the list and its place in it, for remove.
func (s *waitList) add(w *watcher) {
	w.slot = waitSlot{list: s, index: len(s.waiting)}
	s.waiting = append(s.waiting, w)
}

// remove takes w off the wait list in constant time, by moving the last watcher into its place.
func (s *waitList) remove(w *watcher) {
	last := len(s.waiting) - 1
	s.waiting[w.slot.index] = s.waiting[last]
	s.waiting[w.slot.index].slot.index = w.slot.index
	s.waiting[last] = nil
	s.waiting = s.waiting[:last]
	w.slot = waitSlot{}
}
