package retry

import (
	"container/list"
	"context"
	"math/rand/v2"
	"sync"
	"time"
)

// maxUrgentRun is how many tokens in a row go to urgent callers, before a normal one takes their turn. Renewals at a
// slow cluster can ask for tokens without end, and must not block all other calls forever.
const maxUrgentRun = 3

// Budget limits all recovery traffic of one client: every request and connection that is neither a first attempt nor a
// scheduled renewal costs a token. Callers queue for tokens by [Priority], and then in order of arrival. [bucket]
// decides when the next token is due. It is safe for concurrent use.
type Budget struct {
	mu        sync.Mutex
	bucket    bucket
	queues    [priorities]list.List // of *Ticket
	urgentRun int                   // the tokens in a row that urgent callers got while a normal one waited
	timer     *time.Timer           // fires when the next ticket is due; nil if none waits
	closed    bool
}

// NewBudget returns a full budget. Call [Budget.Close] when you are done.
func NewBudget() *Budget { return &Budget{bucket: newBucket()} }

// Close grants all tickets, now and later, so that their callers notice that the client is closed.
func (b *Budget) Close() { b.update(func() { b.closed = true }) }

// Ticket is a place in the queue for a token. Its methods accept a nil ticket, which is never granted.
type Ticket struct {
	budget   *Budget
	priority Priority
	place    *list.Element // nil once it is granted
	granted  chan struct{}
}

// Request queues for a token. Either use the token once the ticket is granted, or cancel the ticket.
func (b *Budget) Request(p Priority) *Ticket {
	t := &Ticket{budget: b, priority: p, granted: make(chan struct{})}
	b.update(func() { t.place = b.queues[p].PushBack(t) })
	return t
}

// Granted returns a channel that is closed when t has its token.
func (t *Ticket) Granted() <-chan struct{} {
	if t == nil {
		return nil
	}
	return t.granted
}

// Cancel leaves the queue, or returns the unused token. Call it at most once.
func (t *Ticket) Cancel() {
	if t == nil {
		return
	}
	b := t.budget
	b.update(func() {
		if t.place == nil {
			b.bucket.add(1)
		} else {
			b.queues[t.priority].Remove(t.place)
		}
	})
}

// Take waits for a token. It returns false if ctx ends first.
func (b *Budget) Take(ctx context.Context, p Priority) bool {
	t := b.Request(p)
	select {
	case <-t.Granted():
		return true
	case <-ctx.Done():
		t.Cancel()
		return false
	}
}

// TryTake takes a token if that needs no wait, and reports whether it did.
func (b *Budget) TryTake(p Priority) bool {
	t := b.Request(p)
	select {
	case <-t.Granted():
		return true
	default:
		t.Cancel()
		return false
	}
}

// PassOn gives a token that was already taken to the first urgent or normal caller, if there is one.
func (b *Budget) PassOn() {
	b.update(func() {
		for _, p := range []Priority{Urgent, Normal} {
			if b.queues[p].Len() > 0 {
				b.grantLocked(p)
				return
			}
		}
	})
}

// Served records that the cluster has served an attempt. A rejection for overload does not count.
func (b *Budget) Served() { b.update(func() { b.bucket.add(servedReward) }) }

// Recovered records that an attempt that has cost a token has got its call served.
func (b *Budget) Recovered() { b.update(b.bucket.recovered) }

// update applies change, grants the tickets that are due, and sets the timer for the next.
func (b *Budget) update(change func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	change()
	if b.timer != nil {
		b.timer.Stop()
		b.timer = nil
	}
	for p := range priorities {
		for b.queues[p].Len() > 0 {
			if wait := time.Until(b.bucket.dueAt(p)); wait > 0 && !b.closed {
				b.timer = time.AfterFunc(wait, func() { b.update(func() {}) })
				return
			}
			b.bucket.take(time.Now(), rand.Float64())
			b.grantLocked(p)
		}
	}
	b.bucket.dropSurplus()
}

// grantLocked gives a token to the first caller with priority p, unless it is the turn of a normal one.
func (b *Budget) grantLocked(p Priority) {
	if p == Urgent && b.urgentRun >= maxUrgentRun && b.queues[Normal].Len() > 0 {
		p = Normal
	}
	t := b.queues[p].Remove(b.queues[p].Front()).(*Ticket)
	t.place = nil
	close(t.granted)
	if p == Urgent && b.queues[Normal].Len() > 0 {
		b.urgentRun++
	} else if p != Repair {
		b.urgentRun = 0
	}
}
