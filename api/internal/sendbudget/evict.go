package sendbudget

import (
	"cmp"
	"slices"
	"time"
)

// This file closes (evicts) the connections whose unread messages keep others waiting for a [Budget]. While any
// request waits, [Budget.await] calls evict periodically.
//
// Only slow connections are closed: those with a message that has been unread for slowAfter. Which of them
// depends on the limit that a waiting request exceeds:
//
//	the share of its connection  that connection
//	the share of its client      that connection, and the slowest connections of that client
//	the whole budget             the slowest connections of all
//
// For each priority p, b.waiting[p] lists the connections that have waiting requests, and c.waiters[p][0] is
// the next request of connection c.

const (
	// slowAfter is how long a connection may hold a message while others wait.
	slowAfter = time.Second
	// evictInterval is how often to check for slow connections while requests wait.
	evictInterval = 50 * time.Millisecond
	// An eviction frees at least 1/evictShare of the budget, if it can.
	evictShare = 16
)

// evict chooses connections by the rules above, and closes them.
func (b *Budget) evict(now time.Time) {
	b.mu.Lock()
	slow := b.overShareLocked(now)
	clients, budgetExhausted := b.exhaustedLocked()
	for client := range clients {
		slow = b.addSlowestLocked(slow, now, func(c *Conn) bool { return c.client == client })
	}

	if budgetExhausted {
		slow = b.addSlowestLocked(slow, now, func(*Conn) bool { return true })
	}
	for _, c := range slow {
		// Closing releases the reservations. Mark them first, so that their senders do not take that for a
		// delivery.
		for r := range c.reservations {
			r.evicted.Store(true)
		}
	}
	b.mu.Unlock()

	for _, c := range slow {
		b.logger.Warn("closing slow client connection: unread watches or pages are exhausting the send budget",
			"client", c.RemoteAddr())
		b.evictions.Inc()
		c.evicted.Store(true)
		_ = c.Close()
	}
}

// overShareLocked returns the slow connections whose next request exceeds their own share or their client's.
func (b *Budget) overShareLocked(now time.Time) (over []*Conn) {
	for p := range b.waiting {
		for _, c := range b.waiting[p] {
			fitsShare, _ := c.fitsLocked(c.waiters[p][0].MinBytes)
			if !fitsShare && c.slownessLocked(now) > 0 && !slices.Contains(over, c) {
				over = append(over, c)
			}
		}
	}
	return over
}

// exhaustedLocked returns the clients whose share is too full for a waiting request, and whether the whole budget is
// too full for one.
func (b *Budget) exhaustedLocked() (clients map[string]bool, budgetExhausted bool) {
	clients = map[string]bool{}
	for p := range b.waiting {
		for _, c := range b.waiting[p] {
			n := c.waiters[p][0].MinBytes
			if !c.clientFitsLocked(n) {
				clients[c.client] = true
			}
			if _, fitsBudget := c.fitsLocked(n); !fitsBudget {
				budgetExhausted = true
			}
		}
	}
	return clients, budgetExhausted
}

// addSlowestLocked extends slow, the list of connections to close, until its eligible ones hold 1/evictShare of the
// budget. It adds only eligible connections, the slowest first.
func (b *Budget) addSlowestLocked(slow []*Conn, now time.Time, eligible func(*Conn) bool) []*Conn {
	freed := 0
	for _, c := range slow {
		if eligible(c) {
			freed += c.used
		}
	}

	for _, c := range b.slowestLocked(now) {
		if freed >= b.bytes/evictShare {
			break
		}
		if eligible(c) && !slices.Contains(slow, c) {
			slow = append(slow, c)
			freed += c.used
		}
	}
	return slow
}

// slowestLocked returns the slow connections, the slowest first. Slowness is size times age, summed over the messages
// that have been unread for slowAfter.
func (b *Budget) slowestLocked(now time.Time) []*Conn {
	slowness := map[*Conn]float64{}
	var slow []*Conn
	for c := range b.active {
		if byteSeconds := c.slownessLocked(now); byteSeconds > 0 {
			slowness[c] = byteSeconds
			slow = append(slow, c)
		}
	}
	slices.SortFunc(slow, func(x, y *Conn) int { return cmp.Compare(slowness[y], slowness[x]) })
	return slow
}
