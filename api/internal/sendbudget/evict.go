package sendbudget

import (
	"cmp"
	"slices"
	"time"
)

// A [Budget] limits the memory of the messages that clients have not read. A client that stops reading never frees its
// part, so other senders could wait forever. This file closes ("evicts") the connections of such clients. While any
// request for memory waits, [Budget.await] calls evict periodically.
//
// Only slow connections are closed: those with a message that has been unread for slowAfter. A request must fit three
// limits, and the limit that it exceeds decides which slow connections are closed:
//
//	exceeded limit                  closed, if slow
//	the share of one connection     the request's connection
//	the share of one client         the request's connection, and the slowest connections of the same client
//	the whole budget                the slowest connections of any client

const (
	// slowAfter is how long a connection may hold a message while others wait.
	slowAfter = time.Second
	// evictInterval is how often to check for slow connections while requests wait.
	evictInterval = 50 * time.Millisecond
	// An eviction frees at least 1/evictDivisor of the budget, if it can.
	evictDivisor = 16
)

// evict chooses connections by the rules above, and closes them.
func (b *Budget) evict(now time.Time) {
	b.mu.Lock()
	victims := b.chooseVictimsLocked(now)
	for _, c := range victims {
		// Each unread message holds a reservation. When that is released, the sender assumes that the message was
		// written. Closing the connection releases it too, so mark it first, to let the sender tell the difference.
		for r := range c.reservations {
			r.evicted.Store(true)
		}
	}
	b.mu.Unlock()

	for _, c := range victims {
		b.logger.Warn("closing slow client connection: unread watches or pages are exhausting the send budget",
			"client", c.RemoteAddr())
		b.evictions.Inc()
		c.evicted.Store(true)
		_ = c.Close()
	}
}

// shortage describes the limits that keep requests waiting.
type shortage struct {
	conns      []*Conn         // the connections whose next request exceeds their own share or their client's
	clients    map[string]bool // the clients whose share is full
	budgetFull bool
}

// shortageLocked examines the next waiting request of each connection, at each priority.
func (b *Budget) shortageLocked() shortage {
	s := shortage{clients: map[string]bool{}}
	for priority, conns := range b.waiting {
		for _, c := range conns {
			next := c.waiters[priority][0]
			fits := c.fitsLocked(next.MinBytes)
			if !fits.shares() {
				s.conns = append(s.conns, c)
			}
			if !fits.client {
				s.clients[c.client] = true
			}
			if !fits.budget {
				s.budgetFull = true
			}
		}
	}
	return s
}

// chooseVictimsLocked returns the connections to close, according to the table above.
func (b *Budget) chooseVictimsLocked(now time.Time) victimSet {
	short := b.shortageLocked()
	var victims victimSet
	for _, c := range short.conns {
		if c.slownessLocked(now) > 0 && !victims.has(c) {
			victims = append(victims, c)
		}
	}

	// For a full client share or a full budget, add the slowest connections until closing them frees target bytes. The
	// victims that are already chosen count toward that.
	target := b.bytes / evictDivisor
	for client := range short.clients {
		ofOtherClient := func(c *Conn) bool { return c.client != client }
		candidates := slices.DeleteFunc(b.slowestLocked(now), ofOtherClient)
		victims.addUntilFreed(candidates, target-victims.bytesOf(client))
	}
	if short.budgetFull {
		victims.addUntilFreed(b.slowestLocked(now), target-victims.bytes())
	}
	return victims
}

// victimSet is the connections to close. Its methods need the mutex of their budget.
type victimSet []*Conn

func (v *victimSet) has(c *Conn) bool { return slices.Contains(*v, c) }

// addUntilFreed adds candidates, in order, until the added ones hold the given number of bytes.
func (v *victimSet) addUntilFreed(candidates []*Conn, bytes int) {
	for _, c := range candidates {
		if bytes > 0 && !v.has(c) {
			*v = append(*v, c)
			bytes -= c.used
		}
	}
}

// bytes returns how much closing the victims frees.
func (v *victimSet) bytes() (sum int) {
	for _, c := range *v {
		sum += c.used
	}
	return sum
}

// bytesOf returns how much closing the victims frees of client's share.
func (v *victimSet) bytesOf(client string) (sum int) {
	for _, c := range *v {
		if c.client == client {
			sum += c.used
		}
	}
	return sum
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
