package eventlog

import (
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// batchReader reads one batch for a watcher.
//
// It picks the matching events from the rings, a limited number each time that it holds the log's lock. A
// batch normally ends between two log entries, once it has reached its target size. It ends within an entry,
// with More set, only if it is full or if the rest of that entry is not processed yet.
type batchReader struct {
	watcher  *watcher
	maxBytes int
	start    position // of the watcher, before the first event in picked
	picked   []pickedEvent
	bytes    int
	now      lease.Instant // of the last event examined
	batch    query.Batch
}

// pickedEvent is an event with its group, both immutable.
type pickedEvent struct {
	group *group
	event *event
}

// readSome examines a bounded number of events. It reports whether the batch is complete.
func (r *batchReader) readSome() (done bool, err error) {
	w, l := r.watcher, r.watcher.log
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := w.checkLocked(); err != nil {
		return false, err
	}
	if w.waitsIn != nil { // nothing has woken the watcher since it caught up
		r.endAtHeadLocked()
		return true, nil
	}

	if len(r.picked) == 0 {
		r.start = w.position
	}
	c := cursor{lifecycle: l.rings[lifecycle].after(w.position)}
	if w.filter.Renewals {
		c[renewals] = l.rings[renewals].after(w.position)
	}

	for range l.limits.Examined {
		g, e, ok := c.next()
		if !ok {
			w.waitLocked()
			r.endAtHeadLocked()
			return true, nil
		}
		if g.index != w.position.index && r.reachedTarget() {
			r.batch.Index = w.position.index
			r.batch.Now = r.now
			return true, nil
		}

		w.position = position{g.index, e.order}
		r.now = g.now
		if !w.filter.Has(e.keyText(g)) {
			continue
		}

		r.picked = append(r.picked, pickedEvent{g, e})
		r.bytes += e.bytes()
		if r.full() {
			r.batch.More = true
			return true, nil
		}
	}
	return false, nil
}

// reachedTarget reports whether the batch should end before the next log entry.
func (r *batchReader) reachedTarget() bool {
	limits := &r.watcher.log.limits
	budgetUsed := len(r.picked) > 0 && r.bytes >= r.maxBytes
	return budgetUsed || len(r.picked) >= limits.TargetEvents || r.bytes >= limits.TargetBytes
}

// full reports whether the batch must end, even within a log entry.
func (r *batchReader) full() bool {
	limits := &r.watcher.log.limits
	return len(r.picked) >= limits.BatchEvents || r.bytes >= limits.BatchBytes
}

// endAtHeadLocked ends the batch of a watcher that has read everything.
func (r *batchReader) endAtHeadLocked() {
	w, l := r.watcher, r.watcher.log
	if n := len(r.picked); n > 0 && r.picked[n-1].group.index > l.head.Index {
		r.batch.More = true
		return
	}
	r.batch.Index = l.head.Index
	r.batch.Now = l.head.Now
	if w.position == endOf(w.position.index) { // it may have begun beyond the head
		r.batch.Index = max(r.batch.Index, w.position.index)
	}
}

// truncate cuts the batch after the last log entry that fits in maxBytes, and rewinds the watcher
// to that point.
func (r *batchReader) truncate() error {
	kept := 0 // the number of events before the log entry that is being measured
	bytes := 0
	firstEntryBytes := 0
	for i, p := range r.picked {
		startsEntry := i > 0 && p.group.index != r.picked[i-1].group.index
		if startsEntry {
			kept = i
		}
		bytes += p.event.bytes()
		if kept == 0 {
			firstEntryBytes = bytes
		} else if bytes > r.maxBytes {
			break
		}
	}

	if firstEntryBytes > r.maxBytes {
		r.watcher.rewind(r.start)
		return &query.BudgetError{Bytes: firstEntryBytes}
	}

	last := r.picked[kept-1].group
	r.watcher.rewind(endOf(last.index))
	r.picked = r.picked[:kept]
	r.batch = query.Batch{Index: last.index, Now: last.now}
	return nil
}
