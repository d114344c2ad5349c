package sendbudget

import (
	"net"
	"sync/atomic"
	"time"
)

// ResponseConn is a client connection that counts its unread responses against a [ResponseBudget]. A response stays in
// the node's memory until the client reads it, so a client that stops reading could otherwise exhaust that memory.
//
// A response passes through up to three steps:
//
//  1. If the response can be large, its call first waits in [ResponseConn.Reserve] until there is memory to build it.
//  2. [ResponseConn.Message] encodes the response, which then counts as unread.
//  3. gRPC writes the response to the connection, as fast as the client reads. The response then stops counting.
type ResponseConn struct {
	net.Conn
	budget  *ResponseBudget
	evicted atomic.Bool

	// budget.mu guards the fields below.
	unread int // the bytes of this connection's unread responses; they also count in budget.unread and in capacity
	// capacity is this connection's memory for responses, both unread and being built. Reserve waits for room in it.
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
