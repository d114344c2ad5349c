package alarm

import (
	"container/heap"
	"time"
)

const (
	// ScanInterval is how often one replica reads the times of all sleeping tenants from the store. That finds whatever a
	// queue has missed or dropped.
	ScanInterval = 5 * time.Minute
	// Horizon is how far ahead such a scan must look, even if the next one is late.
	Horizon = 2 * ScanInterval
	// MaxQueued limits the tenants of a queue, each of which takes under 500 bytes. Half are reserved for those within
	// the Horizon.
	MaxQueued = 200_000
)

// Queue has the times at which a replica checks whether a tenant must be started for an alarm. A tenant is waiting for
// its time, being checked, or "parked" until its owner releases it. The zero value is empty.
type Queue struct {
	byKey   map[string]*entry
	waiting entries // includes the parked ones, which are dropped at their time
}

type entry struct {
	key string
	// at is when to check. During a check, it is zero unless another was asked for.
	at time.Time
	// due is when the tenant's alarm is due, as far as that is known. A failure does not postpone it.
	due      time.Time
	index    int // in Queue.waiting, or -1 during a check
	isParked bool
	failures int   // of its starts, in a row
	calls    Calls // of its last epoch on this replica
}

// Reminder asks for a check.
type Reminder struct {
	Key string
	// At is the latest time for it.
	At time.Time
	// Due is when the tenant's first alarm is due, if that is before At.
	Due time.Time
	// Calls, if not nil, is for the tenant's next epoch, so that a backoff outlasts an idle stop.
	Calls *Calls
}

// Remind adds a tenant, or advances its check. The backoff after a start that has failed ends early only if the tenant has
// run since, which a reminder with Calls shows.
func (q *Queue) Remind(r Reminder, now time.Time) {
	due := earliest(r.At, r.Due)
	e := q.byKey[r.Key]
	if e == nil {
		if len(q.byKey) >= MaxQueued || (len(q.byKey) >= MaxQueued/2 && r.At.Sub(now) > Horizon) {
			return
		}
		if q.byKey == nil {
			q.byKey = map[string]*entry{}
		}
		e = &entry{key: r.Key, at: r.At}
		q.byKey[r.Key] = e
		heap.Push(&q.waiting, e)
	}
	if r.Calls != nil {
		e.calls, e.failures = *r.Calls, 0
	}
	if e.isParked {
		e.isParked, e.at, e.due = false, r.At, due
	} else if e.failures == 0 {
		e.at, e.due = earliest(e.at, r.At), earliest(e.due, due)
	}
	if e.index >= 0 {
		heap.Fix(&q.waiting, e.index)
	}
}

func earliest(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// Released asks for a check of a tenant that has lost its owner, if the queue is waiting for that, or may be about to.
func (q *Queue) Released(key string, now time.Time) {
	if e := q.byKey[key]; e != nil && (e.isParked || e.index < 0) {
		q.Remind(Reminder{Key: key, At: now}, now)
	}
}

// Calls returns what the tenant's last epoch here has left, if anything.
func (q *Queue) Calls(key string) Calls {
	if e := q.byKey[key]; e != nil {
		return e.calls
	}
	return Calls{}
}

// Begin returns a tenant whose check is due, which the caller must end with [Queue.End]. Otherwise it returns when to ask
// again, which is zero for an empty queue.
func (q *Queue) Begin(now time.Time) (key string, retryAt time.Time) {
	for len(q.waiting) > 0 {
		if first := q.waiting[0]; first.at.After(now) {
			return "", first.at
		}
		e := heap.Pop(&q.waiting).(*entry)
		if !e.isParked {
			e.at = time.Time{}
			return e.key, time.Time{}
		}
		delete(q.byKey, e.key)
	}
	return "", time.Time{}
}

// Outcome is what a check has found. The zero value means that the tenant has started, or has no alarm.
type Outcome struct {
	// Owned means that a replica has the tenant, and delivers its alarms unless it runs without them.
	Owned bool
	// Failed means that the tenant could not be checked or started.
	Failed bool
	// Later is when to check again, for any other reason.
	Later time.Time
	// NotDue says that no alarm is due before then.
	NotDue bool
}

// End ends the check of a tenant.
func (q *Queue) End(key string, o Outcome, now time.Time) {
	e := q.byKey[key]
	if o.Failed {
		e.failures++
		e.at = now.Add(backoff(e.failures))
		heap.Push(&q.waiting, e)
		return
	}
	e.failures = 0
	e.at = earliest(e.at, o.Later)
	if o.Later.IsZero() || o.NotDue {
		e.due = e.at
	}
	switch {
	case !e.at.IsZero():
	case o.Owned:
		e.isParked, e.at = true, now.Add(Horizon)
	default:
		delete(q.byKey, key)
		return
	}
	heap.Push(&q.waiting, e)
}

// FirstDue returns the earliest time at which a tenant without an owner has needed a start, or zero. It takes linear time.
func (q *Queue) FirstDue() (first time.Time) {
	for _, e := range q.byKey {
		if !e.isParked {
			first = earliest(first, e.due)
		}
	}
	return first
}

// entries implements [heap.Interface].
type entries []*entry

func (h entries) Len() int           { return len(h) }
func (h entries) Less(i, j int) bool { return h[i].at.Before(h[j].at) }

func (h entries) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].index, h[j].index = i, j
}

func (h *entries) Push(x any) {
	e := x.(*entry)
	e.index = len(*h)
	*h = append(*h, e)
}

func (h *entries) Pop() any {
	last := len(*h) - 1
	e := (*h)[last]
	(*h)[last], *h = nil, (*h)[:last]
	e.index = -1
	return e
}
