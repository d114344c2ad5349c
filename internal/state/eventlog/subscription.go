package eventlog

import (
	"slices"

	"github.com/leasenode/leasenode/internal/base/wakeup"
	"github.com/leasenode/leasenode/internal/state/query"
)

// subscriptionIndex finds the watchers that match an event, with one lookup for the key and one per
// prefix length in use. Only caught-up watchers wait in it. It is not safe for concurrent use.
type subscriptionIndex struct {
	// classes has the watchers without renewals under lifecycle, and those with renewals
	// under renewals.
	classes [2]subscriptions
	// partial has the watchers that have read a part of the entry that is being processed.
	// Any progress wakes them.
	partial subscribers
}

// subscriptions are those of one class, by key and by prefix.
type subscriptions struct {
	keys, prefixes map[string]*subscribers
	// lengths has the lengths of the prefixes, ascending.
	lengths []prefixLength
}

// prefixLength counts the prefixes of one length.
type prefixLength struct{ length, prefixes int }

// subscribers are the watchers of one key or prefix.
type subscribers struct {
	watchers int
	waiting  []*watcher
}

func newSubscriptionIndex() subscriptionIndex {
	x := subscriptionIndex{}
	for class := range x.classes {
		x.classes[class] = subscriptions{keys: map[string]*subscribers{}, prefixes: map[string]*subscribers{}}
	}
	return x
}

// find returns the class, map and map key for s.
func (x *subscriptionIndex) find(s query.KeyFilter) (*subscriptions, map[string]*subscribers, string) {
	class := &x.classes[lifecycle]
	if s.Renewals {
		class = &x.classes[renewals]
	}
	if s.Key != "" {
		return class, class.keys, s.Key
	}
	return class, class.prefixes, s.Prefix
}

// subscribe registers a watcher of s and returns its wait list.
func (x *subscriptionIndex) subscribe(s query.KeyFilter) *subscribers {
	class, texts, text := x.find(s)
	subs := texts[text]
	if subs == nil {
		subs = &subscribers{}
		texts[text] = subs
		if s.Key == "" {
			class.countPrefix(len(text), 1)
		}
	}
	subs.watchers++
	return subs
}

// unsubscribe removes a watcher of s.
func (x *subscriptionIndex) unsubscribe(s query.KeyFilter) {
	class, texts, text := x.find(s)
	subs := texts[text]
	subs.watchers--
	if subs.watchers > 0 {
		return
	}
	delete(texts, text)
	if s.Key == "" {
		class.countPrefix(len(text), -1)
	}
}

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

// wake wakes the watchers that match an event, and advances them to read, which precedes the event.
func (x *subscriptionIndex) wake(class int, key string, read position) {
	if class == lifecycle {
		x.classes[lifecycle].wake(key, read)
	}
	x.classes[renewals].wake(key, read)
}

func (s *subscriptions) wake(key string, read position) {
	if subs := s.keys[key]; subs != nil {
		subs.wake(read)
	}
	for _, p := range s.lengths {
		if p.length > len(key) {
			return
		}
		if subs := s.prefixes[key[:p.length]]; subs != nil {
			subs.wake(read)
		}
	}
}

func (x *subscriptionIndex) wakePartial() { x.partial.wake(position{}) }

// wakeAll wakes all watchers. Those that have read everything move to read.
func (x *subscriptionIndex) wakeAll(read position) {
	x.partial.wake(position{})
	for class := range x.classes {
		for _, texts := range []map[string]*subscribers{x.classes[class].keys, x.classes[class].prefixes} {
			for _, subs := range texts {
				subs.wake(read)
			}
		}
	}
}

// wake wakes the waiting watchers and advances them to read. No event before read matches them.
func (s *subscribers) wake(read position) {
	for i, w := range s.waiting {
		s.waiting[i] = nil
		w.waitsIn = nil
		if w.position.before(read) {
			w.position = read
		}
		wakeup.Signal(w.ready)
	}
	s.waiting = s.waiting[:0]
}

// add makes w wait for the next wake.
func (s *subscribers) add(w *watcher) {
	w.waitsIn = s
	w.waitsAt = len(s.waiting)
	s.waiting = append(s.waiting, w)
}

// remove takes w off the wait list.
func (s *subscribers) remove(w *watcher) {
	last := len(s.waiting) - 1
	s.waiting[w.waitsAt] = s.waiting[last]
	s.waiting[w.waitsAt].waitsAt = w.waitsAt
	s.waiting[last] = nil
	s.waiting = s.waiting[:last]
	w.waitsIn = nil
}
