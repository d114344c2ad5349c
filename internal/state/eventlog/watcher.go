package eventlog

import (
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// watcher implements [query.Watcher]. It has no buffer of its own, only a position in the log's two [ring]s of recent
// events: one for renewals, and one for all other ("lifecycle") events.
//
// A watcher that has read everything waits in a list of [subscribers]. The next matching event takes it off that list,
// and signals w.ready.
type watcher struct {
	log    *Log
	filter query.KeyFilter
	ready  chan struct{}
	subs   *subscribers // the watchers with the same filter

	// position is how far the watcher has read. It may lag while the watcher is caught up and
	// waiting in subs. log.mu guards it and the following fields.
	position position
	waitsIn  *subscribers // nil if it does not wait
	waitsAt  int          // its index in waitsIn.waiting
}

// Watch returns a watcher of the events whose log index is above the given one, which the log need not have reached
// yet. Errors: [*query.GoneError], [query.ErrClosed].
func (l *Log) Watch(filter query.KeyFilter, after uint64) (query.Watcher, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	w := &watcher{log: l, filter: filter, ready: make(chan struct{}, 1), position: endOf(after)}
	switch evicted := l.evictedLocked(filter); {
	case l.err != nil:
		return nil, l.err
	case w.position.before(evicted):
		return nil, &query.GoneError{Oldest: evicted.index}
	}
	w.subs = l.subscriptions.subscribe(filter)
	return w, nil
}

// evictedLocked returns the position up to which events are missing from the rings that a watcher with that
// filter reads.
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
	if w.waitsIn != nil {
		w.waitsIn.remove(w)
	}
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
	switch l := w.log; {
	case l.err != nil:
		return l.err
	case w.waitsIn != nil: // a matching event would have woken it, so it has missed none
		return nil
	case !w.position.before(l.evictedLocked(w.filter)): // all its unread events are retained
		return nil
	case w.position.before(l.discardedEnd): // the log dropped them when it started over; see Log.resync
		return query.ErrRestored
	default:
		return query.ErrTooSlow
	}
}

// NextWithin implements [query.Watcher]. A [batchReader] picks the matching events, in several rounds so that
// it never holds the log's lock for long. They are then decoded without the lock.
func (w *watcher) NextWithin(maxBytes int) (query.Batch, error) {
	r := batchReader{watcher: w, maxBytes: maxBytes}
	for done := false; !done; {
		var err error
		done, err = r.readSome()
		if err != nil {
			return query.Batch{}, err
		}
	}

	// If the batch is too large, keep the log entries that fit, and leave the rest for the next call.
	if r.bytes > maxBytes {
		if err := r.truncate(); err != nil {
			return query.Batch{}, err
		}
	}

	for _, p := range r.picked {
		r.batch.Events = append(r.batch.Events, lease.Event{
			Kind:   p.event.kind,
			Record: p.event.record(p.group),
			By:     strings.Clone(p.event.byText(p.group)),
			Index:  p.group.index,
			At:     p.group.now,
			Wall:   time.Unix(0, int64(p.group.wall)).UTC(),
		})
	}
	return r.batch, nil
}

// waitLocked puts a watcher that has read everything on a wait list. It does not block.
func (w *watcher) waitLocked() {
	l := w.log
	if w.position.before(l.tail) {
		w.position = l.tail
	}
	select { // discard a stale wakeup
	case <-w.ready:
	default:
	}
	// l.tail is the newest event, and l.head the newest log entry whose events are all in the rings. If the tail is in
	// a later entry, the watcher must learn when that entry is complete, even if no further event matches. So it waits
	// in subscriptions.partial, which any progress wakes.
	if l.head.Index < l.tail.index {
		l.subscriptions.partial.add(w)
		return
	}
	w.subs.add(w)
}

// rewind makes w read the events after p again.
func (w *watcher) rewind(p position) {
	w.log.mu.Lock()
	defer w.log.mu.Unlock()
	if w.waitsIn != nil {
		w.waitsIn.remove(w)
	}
	w.position = p
}
