package sendbudget

import (
	"net"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/mem"
)

// Conn is a client connection with the reservations for its messages.
type Conn struct {
	net.Conn
	budget  *Budget
	evicted atomic.Bool

	// budget.mu guards the fields below.
	client       string
	used         int // the sum of the reservations
	reservations map[*Reservation]struct{}
	waiters      [priorities][]*pendingRequest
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

// SetClient makes the messages of c, including pending ones, count for the client of that name.
func (c *Conn) SetClient(client string) {
	c.budget.mu.Lock()
	defer c.budget.mu.Unlock()
	used := c.used
	c.useLocked(-used)
	c.client = client
	c.useLocked(used)
	c.budget.serveLocked()
}

// Evicted reports whether the budget closed the connection.
func (c *Conn) Evicted() bool { return c.evicted.Load() }

// heldLocked measures how slow c is. It adds up size times age for the messages that have been
// unread for at least slowAfter, so it returns 0 for a connection that is not slow.
func (c *Conn) heldLocked(now time.Time) float64 {
	held := 0.0
	for r := range c.reservations {
		if age := now.Sub(r.since); !r.since.IsZero() && age >= slowAfter {
			held += age.Seconds() * float64(r.bytes)
		}
	}
	return held
}

// Reservation is the share of the budget for one message. It acts as the message's buffer pool, to
// learn when gRPC has written it.
type Reservation struct {
	conn    *Conn
	done    chan struct{} // closed by the release
	evicted atomic.Bool

	// conn.budget.mu guards the fields below.
	bytes    int
	since    time.Time // when the client should have begun to read it; zero before it is sent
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

// Message returns data as a message for gRPC, and reduces the reservation to what it needs.
// The client is expected to read some of it by due.
func (r *Reservation) Message(data []byte, due time.Time) *Message {
	b := r.conn.budget
	b.mu.Lock()
	defer b.mu.Unlock()
	n := cap(data) + OverheadBytes
	if !r.released {
		r.conn.useLocked(n - r.bytes)
	}
	r.bytes = n
	r.since = due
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

// releaseLocked leaves it to the caller to serve the waiters.
func (r *Reservation) releaseLocked() {
	if r.released {
		return
	}
	c := r.conn
	r.released = true
	close(r.done)
	delete(c.reservations, r)
	c.useLocked(-r.bytes)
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
