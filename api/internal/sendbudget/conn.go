package sendbudget

import (
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/mem"
)

// Conn is a client connection whose messages count against a [Budget].
//
// Requests that do not fit the budget wait. So every method here that frees bytes ends with
// [Budget.serveLocked], which grants them to those waiters.
type Conn struct {
	net.Conn
	budget  *Budget
	evicted atomic.Bool

	// budget.mu guards the fields below.
	client       string
	used         int // the sum of the reservations
	reservations map[*Reservation]struct{}
	waiters      [priorities][]*pendingRequest // for each priority, oldest first
}

// Close closes the connection and releases its reservations.
func (c *Conn) Close() error {
	err := c.Conn.Close()
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	for r := range c.reservations {
		r.releaseLocked()
	}
	c.budget.serveLocked()
	return err
}

// Client returns the name of the client for which the messages of c count.
func (c *Conn) Client() string {
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	return c.client
}

// SetClient makes the messages of c, including pending ones, count for the client of that name. A connection
// counts for its address at first, and for its identity once it has authenticated.
func (c *Conn) SetClient(client string) {
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	used := c.used
	c.addUsageLocked(-used) // subtracts from the previous client
	c.client = client
	c.addUsageLocked(used)
	c.budget.serveLocked()
}

// Evicted reports whether the budget closed the connection.
func (c *Conn) Evicted() bool { return c.evicted.Load() }

// slownessLocked measures how slow c is. It adds up size times age for the messages that have been
// unread for at least slowAfter, so it returns 0 for a connection that is not slow.
func (c *Conn) slownessLocked(now time.Time) float64 {
	byteSeconds := 0.0
	for r := range c.reservations {
		if age := now.Sub(r.dueAt); !r.dueAt.IsZero() && age >= slowAfter {
			byteSeconds += age.Seconds() * float64(r.bytes)
		}
	}
	return byteSeconds
}

// Reservation is the share of the budget for one message. A sender gets it from [Conn.Reserve], builds the
// message, and calls Message. If it sends nothing after all, it calls Release.
//
// gRPC does not report when it has written a message, but it then returns the message's buffer to its pool. So
// a Reservation poses as that pool, and releases itself in Put.
type Reservation struct {
	conn    *Conn
	done    chan struct{} // closed by the release
	evicted atomic.Bool

	// conn.budget.mu guards the fields below.
	bytes    int
	dueAt    time.Time // when the client should have begun to read it; zero before it is sent
	released bool
}

var _ mem.BufferPool = (*Reservation)(nil)

// Bytes returns the size that was granted. It is for the caller of [Conn.Reserve], before it
// sends the message.
func (r *Reservation) Bytes() int { return r.bytes }

// Done returns a channel that is closed when the message is written or dropped.
func (r *Reservation) Done() <-chan struct{} { return r.done }

// Evicted reports whether the budget dropped the message and closed its connection.
func (r *Reservation) Evicted() bool { return r.evicted.Load() }

// Message wraps data as a message for gRPC, and adjusts the reservation to the actual size. If the message is
// still unread [slowAfter] after due, the connection counts as slow, and may be closed.
func (r *Reservation) Message(data []byte, due time.Time) *Message {
	b := r.conn.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	n := cap(data) + OverheadBytes
	if !r.released {
		r.conn.addUsageLocked(n - r.bytes)
	}
	r.bytes = n
	r.dueAt = due
	b.serveLocked()
	return &Message{data: data, pool: r}
}

// Release ends the reservation. It is idempotent.
func (r *Reservation) Release() {
	b := r.conn.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	r.releaseLocked()
	b.serveLocked()
}

// releaseLocked returns the bytes of r to the budget. The caller must then call serveLocked.
func (r *Reservation) releaseLocked() {
	if r.released {
		return
	}
	c := r.conn
	r.released = true
	close(r.done)
	delete(c.reservations, r)
	c.addUsageLocked(-r.bytes)
	if c.used == 0 {
		delete(c.budget.active, c)
	}
}

// Get implements [mem.BufferPool]. gRPC does not use it.
func (r *Reservation) Get(length int) *[]byte {
	b := make([]byte, length)
	return &b
}

// Put implements [mem.BufferPool]: gRPC no longer needs the message.
func (r *Reservation) Put(*[]byte) { r.Release() }
