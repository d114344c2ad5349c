package eventlog

import (
	"github.com/leasenode/leasenode/internal/state/query"
)

// watcher implements [query.Watcher]. It has no buffer of its own, only a position in the log's two [ring]s of recent
// events: one for renewals, and one for all other ("lifecycle") events.
//
// A watcher that has read everything is "parked" in a [waitList]. The next matching event takes it off that list, moves
// it to just before that event, and signals w.ready.
type watcher struct {
	log        *Log
	filter     query.KeyFilter
	ready      chan struct{}
	sameFilter *waitList // where the watchers with this filter normally park

	// log.mu guards the following fields.
	position position // how far the watcher has read; it is not updated while the watcher is parked
	slot     waitSlot
}

// waitSlot is a watcher's place in a wait list. It is zero if the watcher is not parked.
type waitSlot struct {
	list  *waitList
	index int
}

// Watch returns a watcher of the events after the given raft index, which this node need not have reached
// yet. Errors: [*query.GoneError], [query.ErrClosed].
func (l *Log) Watch(filter query.KeyFilter, after uint64) (query.Watcher, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := &watcher{log: l, filter: filter, ready: make(chan struct{}, 1), position: endOf(after)}
	evicted := l.evictedLocked(filter)
	switch {
	case l.err != nil:
		return nil, l.err
	case w.position.before(evicted):
		return nil, &query.GoneError{Oldest: evicted.index}
	}
	w.sameFilter = l.subscriptions.subscribe(filter)
	return w, nil
}

// evictedLocked returns the position of the newest event that was dropped ("evicted") from the rings that a watcher
// with that filter reads. A watcher that is still before this position has missed events.
func (l *Log) evictedLocked(filter query.KeyFilter) position {
	evicted := l.rings[lifecycle].evicted
	if renewed := l.rings[renewals].evicted; filter.Renewals && evicted.before(renewed) {
		evicted = renewed
	}
	return evicted
}

// Close implements [query.Watcher].
func (w *watcher) Close() {
	l := w.log
	l.mu.Lock()
	defer l.mu.Unlock()
	w.unparkLocked()
	l.subscriptions.unsubscribe(w.filter)
}

// Ready implements [query.Watcher].
func (w *watcher) Ready() <-chan struct{} { return w.ready }

// Check implements [query.Watcher].
func (w *watcher) Check() error {
	w.log.mu.Lock()
	defer w.log.mu.Unlock()
	return w.checkLocked()
}

// checkLocked returns an error if the log has stopped, or if w may have missed events.
func (w *watcher) checkLocked() error {
	switch {
	case w.log.err != nil:
		return w.log.err
	case !w.fellBehindLocked():
		return nil
	case w.position.before(w.log.discardedEnd): // the log has started over from a new state
		return query.ErrRestored
	default:
		return query.ErrTooSlow
	}
}

// fellBehindLocked reports whether events that w still has to read are gone.
func (w *watcher) fellBehindLocked() bool {
	// A parked watcher may have an old position, but has missed nothing: a matching event would have woken it.
	if w.isParkedLocked() {
		return false
	}
	return w.position.before(w.log.evictedLocked(w.filter))
}

// unreadLocked returns a cursor at the first event that w has not examined.
func (w *watcher) unreadLocked() cursor {
	// A cursor is an array with one element for each ring, and merges their events in order.
	c := cursor{lifecycle: w.log.rings[lifecycle].after(w.position)}
	if w.filter.Renewals {
		c[renewals] = w.log.rings[renewals].after(w.position)
	}
	return c
}

// NextWithin implements [query.Watcher].
func (w *watcher) NextWithin(maxBytes int) (query.Batch, error) {
	r := batchReader{watcher: w, maxBytes: maxBytes}
	return r.read()
}

// parkLocked puts a watcher that has read everything on a wait list.
func (w *watcher) parkLocked() {
	l := w.log
	if w.position.before(l.published) { // the end of the events in the rings
		w.position = l.published
	}
	select { // discard a stale wakeup
	case <-w.ready:
	default:
	}
	if l.midEntryLocked() {
		// A large log entry is being published in parts. The watcher must learn when the entry is complete, even if no
		// further event matches. So it waits in a separate list, which is woken at the end of the entry.
		l.subscriptions.midEntry.add(w)
		return
	}
	w.sameFilter.add(w)
}

func (w *watcher) isParkedLocked() bool { return w.slot.list != nil }

func (w *watcher) unparkLocked() {
	if w.isParkedLocked() {
		w.slot.list.remove(w)
	}
}

// rewind makes w read the events after p again.
func (w *watcher) rewind(p position) {
	w.log.mu.Lock()
	defer w.log.mu.Unlock()
	w.unparkLocked()
	w.position = p
}
