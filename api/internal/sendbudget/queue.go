package sendbudget

import (
	"context"
	"slices"
	"time"
)

// A [Budget] limits the memory of messages that clients have not read yet. This file queues the requests for memory
// that do not fit, the "waiters", and grants them as memory is freed.
//
// There are two priorities. [Reader] goes first: it is for connections that are known to read their messages, and so
// free the memory soon. [Unproven] is for all others. Each priority has two levels of queues:
//
//	Budget.waiting[priority]  the connections that have waiters
//	Conn.waiters[priority]    the waiters of one connection
//
// The connections take turns, so that none can starve the others. If connection A has the waiters a1 and a2, and B has
// b1, the order is a1, b1, a2.

// pendingRequest is a request that waits.
type pendingRequest struct {
	Request
	granted chan *Reservation // buffered
}

// hasWaitersAheadLocked reports whether any request with priority p or a higher one is waiting.
func (b *Budget) hasWaitersAheadLocked(p Priority) bool {
	if len(b.waiting[Reader]) > 0 {
		return true
	}
	return p != Reader && len(b.waiting[Unproven]) > 0
}

// enqueueLocked adds r to the waiters of c, and c to the waiting connections of the budget.
func (c *Conn) enqueueLocked(r Request) *pendingRequest {
	w := &pendingRequest{Request: r, granted: make(chan *Reservation, 1)}
	c.waiters[r.Priority] = append(c.waiters[r.Priority], w)
	if len(c.waiters[r.Priority]) == 1 {
		c.budget.waiting[r.Priority] = append(c.budget.waiting[r.Priority], c)
	}
	return w
}

// await returns the reservation for w, or nil if ctx ends before.
//
// While requests wait, b.evict() must run periodically, to free memory by closing the connections that do not read. The
// budget has no goroutine of its own, so one of the waiters does that: the "evictor". The channel b.evictor is the lock
// for this role. When the evictor stops waiting, another waiter takes over.
func (b *Budget) await(ctx context.Context, w *pendingRequest) *Reservation {
	b.throttled.Inc()
	defer b.throttled.Dec()
	select {
	case r := <-w.granted:
		return r
	case <-ctx.Done():
		return nil
	case b.evictor <- struct{}{}: // this waiter has become the evictor
		defer func() { <-b.evictor }()
		return b.awaitAsEvictor(ctx, w)
	}
}

func (b *Budget) awaitAsEvictor(ctx context.Context, w *pendingRequest) *Reservation {
	ticker := time.NewTicker(evictInterval)
	defer ticker.Stop()
	for {
		select {
		case r := <-w.granted:
			return r
		case <-ctx.Done():
			return nil
		case <-ticker.C:
			b.evict(time.Now())
		}
	}
}

// withdraw dequeues w after its caller has given up. If w was granted at the same moment, it releases that
// reservation.
func (c *Conn) withdraw(w *pendingRequest) {
	b := c.budget
	b.mu.Lock()
	if at := slices.Index(c.waiters[w.Priority], w); at >= 0 {
		c.waiters[w.Priority] = slices.Delete(c.waiters[w.Priority], at, at+1)
		if len(c.waiters[w.Priority]) == 0 {
			b.waiting[w.Priority] = slices.DeleteFunc(b.waiting[w.Priority], func(other *Conn) bool {
				return other == c
			})
		}
		b.serveLocked()
	}
	b.mu.Unlock()

	select {
	case r := <-w.granted:
		r.Release()
	default:
	}
}

// serveLocked grants reservations, by priority. In its turn, a connection is granted at most its first waiter.
func (b *Budget) serveLocked() {
	for p := range Priority(len(b.waiting)) {
		turnsWithoutGrant := 0
		for turnsWithoutGrant < len(b.waiting[p]) { // until a whole round grants nothing
			c := b.waiting[p][0]
			w := c.waiters[p][0]
			switch fits := c.fitsLocked(w.MinBytes); {
			case !fits.shares(): // this connection or its client has used up its share of the budget; try the next
				turnsWithoutGrant++
			case !fits.budget: // the budget is full; serve nobody else, or smaller requests could overtake w forever
				return
			default:
				w.granted <- c.tryReserveLocked(w.Request)
				c.waiters[p] = c.waiters[p][1:]
				turnsWithoutGrant = 0
			}
			b.endTurnLocked(p)
		}
	}
}

// endTurnLocked sends the first connection to the back of the queue, or removes it if it has no more waiters.
func (b *Budget) endTurnLocked(p Priority) {
	c := b.waiting[p][0]
	b.waiting[p] = b.waiting[p][1:]
	if len(c.waiters[p]) > 0 {
		b.waiting[p] = append(b.waiting[p], c)
	}
}
