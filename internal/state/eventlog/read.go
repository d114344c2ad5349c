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
//
// [watcher.NextWithin] calls readSome until the batch is complete, and then truncate if it exceeds maxBytes. A
// batch that ends between entries has the Index and the cluster clock (Now) of the last entry that it covers. A
// client can resume its watch from that index.
type batchReader struct {
	watcher  *watcher
	maxBytes int      // the caller's limit for this batch
	start    position // of the watcher, before the first event in picked
	picked   []pickedEvent
	bytes    int           // the size of picked
	now      lease.Instant // the cluster clock at the last event examined
	batch    query.Batch   // the result, to which the caller adds the picked events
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
	if w.waitsIn != nil { // the watcher is still on a wait list, so there is no new event for it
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
		if !ok { // the watcher has caught up: put it on a wait list, which does not block
			w.waitLocked()
			r.endAtHeadLocked()
			return true, nil
		}
		startsEntry := g.index != w.position.index
		if startsEntry && r.reachedTarget() {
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
	// An event beyond the head belongs to an entry that is still being processed.
	if n := len(r.picked); n > 0 && r.picked[n-1].group.index > l.head.Index {
		r.batch.More = true
		return
	}
	r.batch.Index = l.head.Index
	r.batch.Now = l.head.Now
	// A watch can begin after an entry that this node has not processed yet. Its index must not fall back to
	// the head then. A position in the middle of an entry does not count, because that entry is not fully read.
	if w.position == endOf(w.position.index) {
		r.batch.Index = max(r.batch.Index, w.position.index)
	}
}

// truncate cuts a batch that exceeds maxBytes after the last log entry that fits, and rewinds the watcher to
// that point. With entries of 40, 50 and 30 bytes and a limit of 100, it keeps the first two. If not even the
// first entry fits, it rewinds the whole batch, and returns that entry's size in a [*query.BudgetError].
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
		if kept == 0 { // still in the first entry, which is measured in full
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
