package eventlog

import (
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// batchReader reads the next batch of events for a watcher.
//
// One Raft log entry can cause many events, and a client can resume its watch only after a whole entry. So the reader
// tries to end a batch between two entries:
//
//	the batch reaches the soft limit      it ends after the current entry
//	the batch reaches the hard limit      it ends immediately, and sets More
//	the watcher has read all events       it ends there, and sets More if the last entry has events still to come
//	the batch exceeds the caller's limit  it is cut back to the last entry that fits
type batchReader struct {
	watcher  *watcher
	maxBytes int           // the caller's limit for this batch
	start    position      // the watcher's position before the first event in picked
	picked   []pickedEvent // the events so far that match the watcher's filter
	bytes    int           // the size of picked
	now      lease.Instant // the cluster clock at the last event examined
	batch    query.Batch   // the result, to which read adds the picked events
}

// pickedEvent is an event with its group: the events of one log entry that are stored together. Both are immutable.
type pickedEvent struct {
	group *group
	event *event
}

func (p pickedEvent) decode() lease.Event {
	return lease.Event{
		Kind:   p.event.kind,
		Record: p.event.record(p.group),
		By:     strings.Clone(p.event.byText(p.group)),
		Index:  p.group.index,
		At:     p.group.now,
		Wall:   time.Unix(0, int64(p.group.wall)).UTC(),
	}
}

// read returns the batch. So as not to hold the log's lock for long, it picks the matching events in several rounds,
// and decodes them afterward.
func (r *batchReader) read() (query.Batch, error) {
	for {
		done, err := r.pickSome()
		if err != nil {
			return query.Batch{}, err
		}
		if done {
			break
		}
	}
	// An entry's size is known only once it is read, so the batch may have grown too large.
	if r.bytes > r.maxBytes {
		if err := r.truncate(); err != nil {
			return query.Batch{}, err
		}
	}
	for _, p := range r.picked {
		r.batch.Events = append(r.batch.Events, p.decode())
	}
	return r.batch, nil
}

// pickSome examines a limited number of events under the log's lock, and reports whether the batch is complete. A
// watcher that has read everything is "parked" on a wait list until the next matching event.
func (r *batchReader) pickSome() (done bool, err error) {
	w, l := r.watcher, r.watcher.log
	l.mu.Lock()
	defer l.mu.Unlock()
	if err := w.checkLocked(); err != nil {
		return false, err
	}
	if w.isParkedLocked() {
		r.endCaughtUpLocked()
		return true, nil
	}

	if len(r.picked) == 0 {
		// No event has matched so far, so a rewind by truncate need not go back further than this.
		r.start = w.position
	}
	unread := w.unreadLocked()
	for range l.limits.Examined {
		g, e, ok := unread.next()
		if !ok {
			w.parkLocked()
			r.endCaughtUpLocked()
			return true, nil
		}
		done = r.examineLocked(g, e)
		if done {
			return true, nil
		}
	}
	return false, nil
}

// examineLocked handles the watcher's next event, and reports whether the batch has ended, before or after it.
func (r *batchReader) examineLocked(g *group, e *event) (done bool) {
	w := r.watcher
	startsEntry := g.index != w.position.index
	if startsEntry && r.reachedSoftLimit() {
		r.endAfterEntry(w.position.index, r.now)
		return true
	}

	w.position = position{index: g.index, order: e.order}
	r.now = g.now
	if !w.filter.Has(e.keyText(g)) {
		return false
	}
	r.picked = append(r.picked, pickedEvent{g, e})
	r.bytes += e.bytes()
	if r.reachedHardLimit() {
		r.endMidEntry()
		return true
	}
	return false
}

// endAfterEntry ends the batch after the log entry at index, from which a client can resume its watch.
func (r *batchReader) endAfterEntry(index uint64, now lease.Instant) {
	r.batch = query.Batch{Index: index, Now: now}
}

// endMidEntry ends the batch within a log entry, which the next batch continues.
func (r *batchReader) endMidEntry() { r.batch = query.Batch{More: true} }

// reachedSoftLimit reports whether the batch should end before the next log entry.
func (r *batchReader) reachedSoftLimit() bool {
	limits := &r.watcher.log.limits
	budgetUsed := len(r.picked) > 0 && r.bytes >= r.maxBytes
	return budgetUsed || len(r.picked) >= limits.TargetEvents || r.bytes >= limits.TargetBytes
}

// reachedHardLimit reports whether the batch must end, even within a log entry.
func (r *batchReader) reachedHardLimit() bool {
	limits := &r.watcher.log.limits
	return len(r.picked) >= limits.BatchEvents || r.bytes >= limits.BatchBytes
}

// endCaughtUpLocked ends the batch of a watcher that has read everything.
func (r *batchReader) endCaughtUpLocked() {
	head := r.watcher.log.head // the last log entry whose events are all published
	lastEntryIncomplete := len(r.picked) > 0 && r.picked[len(r.picked)-1].group.index > head.Index
	if lastEntryIncomplete {
		r.endMidEntry()
		return
	}
	r.endAfterEntry(resumeIndex(r.watcher.position, head), head.Now)
}

// resumeIndex returns the log entry after which the client of a caught-up watcher at p can resume.
//
// That is normally the head. But a client may have resumed after entry 12 on a node whose head is still 10. The result
// is then 12, or the client's position would move backward.
func resumeIndex(p position, head query.Head) uint64 {
	if !p.atEntryEnd() { // a client cannot resume within an entry
		return head.Index
	}
	return max(head.Index, p.index)
}

// truncate cuts a batch that exceeds maxBytes after the last log entry that fits, and rewinds the watcher to
// that point. With entries of 40, 50 and 30 bytes and a limit of 100, it keeps the first two. If not even the
// first entry fits, it rewinds the whole batch, and returns that entry's size in a [*query.BudgetError].
func (r *batchReader) truncate() error {
	kept, keptBytes := measureFirstEntry(r.picked)
	if keptBytes > r.maxBytes {
		r.watcher.rewind(r.start)
		return &query.BudgetError{Bytes: keptBytes}
	}
	for kept < len(r.picked) {
		events, bytes := measureFirstEntry(r.picked[kept:])
		if keptBytes+bytes > r.maxBytes {
			break
		}
		kept += events
		keptBytes += bytes
	}

	last := r.picked[kept-1].group
	r.watcher.rewind(endOf(last.index))
	r.picked = r.picked[:kept]
	r.endAfterEntry(last.index, last.now)
	return nil
}

// measureFirstEntry returns the number and the size of the leading events that belong to one log entry.
func measureFirstEntry(picked []pickedEvent) (events, bytes int) {
	for _, p := range picked {
		if p.group.index != picked[0].group.index {
			break
		}
		events++
		bytes += p.event.bytes()
	}
	return events, bytes
}
