package sendbudget

import (
	"net"
	"sync/atomic"
	"time"
)

// ResponseConn is a client connection whose responses count against a [ResponseBudget]. A response passes
// through up to three steps:
//
//   - If it can be large, its call first waits in Reserve until there is memory to build it.
//   - Message encodes it. From then on, it counts as unread.
//   - gRPC writes it to the connection, which is possible only as fast as the client reads. It then stops
//     counting: see [unreadResponse].
type ResponseConn struct {
	net.Conn
	budget  *ResponseBudget
	evicted atomic.Bool

	// budget.mu guards the fields below.
	unread int // bytes; addLocked keeps the total of the budget, and capacity, in step with it
	// capacity is the semaphore on which Reserve waits. Both unread and reserved responses occupy it.
	capacity semaphore
	// readAt is when the client last read a response, or when unread became positive.
	readAt time.Time
	closed bool
}

// Evicted reports whether the budget closed the connection.
func (c *ResponseConn) Evicted() bool { return c.evicted.Load() }

// Close closes the connection and stops counting its responses.
func (c *ResponseConn) Close() error {
	err := c.Conn.Close()
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	c.forgetLocked()
	return err
}

// forgetLocked stops counting the responses of c.
func (c *ResponseConn) forgetLocked() {
	c.closed = true
	c.budget.unread -= c.unread
	c.capacity.add(-c.unread)
	c.unread = 0
	delete(c.budget.unreadConns, c)
}

// Add adjusts the unread count by bytes, which may be negative. If an increase exceeds the budget, it closes
// slow connections, possibly c itself.
func (c *ResponseConn) Add(bytes int) {
	c.budget.mu.Lock()
	c.addLocked(bytes)
	exceeded := c.budget.unread > c.budget.bytes
	c.budget.mu.Unlock()
	if exceeded && bytes > 0 {
		c.budget.evict()
	}
}

func (c *ResponseConn) addLocked(bytes int) {
	b := c.budget
	if c.closed {
		return
	}
	if c.unread == 0 {
		c.readAt = time.Now()
		b.unreadConns[c] = struct{}{}
	}

	b.unread += bytes
	c.unread += bytes
	if c.unread == 0 {
		delete(b.unreadConns, c)
	}
	c.capacity.add(bytes)
}
