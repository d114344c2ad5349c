package eventlog

import (
	"slices"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/state/query"
)

// This file decides which watchers to wake for an event, so that an event costs nothing for the watchers of
// other keys.
//
// A watcher that has read everything waits in a list, together with the others that have the same filter. It
// does not move its position while it waits, and the events at that position may be evicted. But none of the
// events that passed meanwhile matched it. So waking also moves the watcher forward, to the position resumeAt.

// subscriptionIndex finds the watchers that match an event, with one lookup for the key and one per
// prefix length in use. Only caught-up watchers wait in it. It is not safe for concurrent use.
type subscriptionIndex struct {
	// classes[lifecycle] has the watchers that want only lifecycle events. classes[renewals] has those that
	// want renewals too.
	classes [2]subscriptions
	// partial has the watchers that caught up in the middle of a large entry. They must learn when that entry
	// is complete, so any progress wakes them, whatever their filter.
	partial subscribers
}

// subscriptions are those of one class, by key and by prefix.
type subscriptions struct {
	keys, prefixes map[string]*subscribers
	// lengths has the distinct lengths of the watched prefixes, ascending. If "a/" and "jobs/" are watched, an
	// event needs lookups only for the first 2 and the first 5 bytes of its key.
	lengths []prefixLength
}

// prefixLength counts the prefixes of one length.
type prefixLength struct{ length, prefixes int }

// subscribers are the watchers of one key or prefix.
type subscribers struct {
	watchers int // all of them, waiting or not
	waiting  []*watcher
}

func newSubscriptionIndex() subscriptionIndex {
	x := subscriptionIndex{}
	for class := range x.classes {
		x.classes[class] = subscriptions{keys: map[string]*subscribers{}, prefixes: map[string]*subscribers{}}
	}
	return x
}

// find returns where the watchers with that filter are stored: their class, its map of either keys or prefixes,
// and the key or prefix to look up in that map.
func (x *subscriptionIndex) find(filter query.KeyFilter) (*subscriptions, map[string]*subscribers, string) {
	class := &x.classes[lifecycle]
	if filter.Renewals {
		class = &x.classes[renewals]
	}
	if filter.Key != "" {
		return class, class.keys, filter.Key
	}
	return class, class.prefixes, filter.Prefix
}

// subscribe registers a watcher with that filter, and returns its wait list.
func (x *subscriptionIndex) subscribe(filter query.KeyFilter) *subscribers {
	class, byPattern, pattern := x.find(filter)
	subs := byPattern[pattern]
	if subs == nil {
		subs = &subscribers{}
		byPattern[pattern] = subs
		if filter.Key == "" {
			class.countPrefix(len(pattern), 1)
		}
	}
	subs.watchers++
	return subs
}

// unsubscribe removes a watcher with that filter.
func (x *subscriptionIndex) unsubscribe(filter query.KeyFilter) {
	class, byPattern, pattern := x.find(filter)
	subs := byPattern[pattern]
	subs.watchers--
	if subs.watchers > 0 {
		return
	}
	delete(byPattern, pattern)
	if filter.Key == "" {
		class.countPrefix(len(pattern), -1)
	}
}

// countPrefix adds change, 1 or -1, to the number of watched prefixes of that length.
func (s *subscriptions) countPrefix(length, change int) {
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
	if class == lifecycle {
		x.classes[lifecycle].wake(key, resumeAt)
	}
	x.classes[renewals].wake(key, resumeAt) // these watchers want both classes
}

func (s *subscriptions) wake(key string, resumeAt position) {
	if subs := s.keys[key]; subs != nil {
		subs.wake(resumeAt)
	}
	for _, p := range s.lengths {
		if p.length > len(key) {
			return
		}
		if subs := s.prefixes[key[:p.length]]; subs != nil {
			subs.wake(resumeAt)
		}
	}
}

// wakePartial wakes the watchers in x.partial. The zero position leaves each of them where it is.
func (x *subscriptionIndex) wakePartial() { x.partial.wake(position{}) }

// wakeAll wakes all watchers. All but those in x.partial move to resumeAt.
func (x *subscriptionIndex) wakeAll(resumeAt position) {
	x.wakePartial()
	for class := range x.classes {
		for _, byPattern := range []map[string]*subscribers{x.classes[class].keys, x.classes[class].prefixes} {
			for _, subs := range byPattern {
				subs.wake(resumeAt)
			}
		}
	}
}

// wake empties the wait list, and signals its watchers. Those that are before resumeAt move there.
func (s *subscribers) wake(resumeAt position) {
	for i, w := range s.waiting {
		s.waiting[i] = nil
		w.slot = waitSlot{}
		if w.position.before(resumeAt) {
			w.position = resumeAt
		}
		wakeup.Signal(w.ready)
	}
	s.waiting = s.waiting[:0]
}

// add puts w on the wait list. w remembers the list and its place in it, for remove.
func (s *subscribers) add(w *watcher) {
	w.slot = waitSlot{list: s, index: len(s.waiting)}
	s.waiting = append(s.waiting, w)
}

// remove takes w off the wait list in constant time, by moving the last watcher into its place.
func (s *subscribers) remove(w *watcher) {
	last := len(s.waiting) - 1
	s.waiting[w.slot.index] = s.waiting[last]
	s.waiting[w.slot.index].slot.index = w.slot.index
	s.waiting[last] = nil
	s.waiting = s.waiting[:last]
	w.slot = waitSlot{}
}
