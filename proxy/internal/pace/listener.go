package pace

import (
	"errors"
	"net"
	"os"
	"sync/atomic"
)

const (
	// acceptCost covers setting up a connection, and closing it.
	acceptCost Cost = 16
	// bytesPerCost is low, because a large read may hold hundreds of HTTP/2 frames.
	bytesPerCost = 512
)

// Listener paces new connections, and all that they receive. That covers what a server does outside its handlers, such
// as parsing headers and HTTP/2 frames. Its queues must have no timeout.
type Listener struct {
	net.Listener
	Accepts, Reads *Queue

	flow Flow
}

// Accept implements [net.Listener]. It returns a [*Conn].
func (l *Listener) Accept() (net.Conn, error) {
	l.Accepts.Wait(&l.flow, acceptCost)
	accepted, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &Conn{Conn: accepted, reads: l.Reads}, nil
}

// Conn is a connection of a [Listener].
type Conn struct {
	net.Conn
	reads   *Queue
	flow    Flow
	prepaid atomic.Int64 // what remains of the cost of the latest read
}

// Wait returns when work that results from the latest read may begin. That is immediately, as long as the cost of the
// read covers it. Otherwise the next read waits behind it.
func (c *Conn) Wait(cost Cost) {
	left := c.prepaid.Add(-int64(cost))
	if left < 0 {
		c.reads.Wait(&c.flow, cost)
	}
}

// Refund discounts work of c that has proved useful. So a connection that carries the requests of many clients is not
// held to the share of one that only sends junk.
func (c *Conn) Refund(cost Cost) { c.flow.refund.Add(int64(cost)) }

// NetConn returns the connection that c wraps.
func (c *Conn) NetConn() net.Conn { return c.Conn }

// Read waits after it has read, because only then is there work to do. A disconnect causes work too.
func (c *Conn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if !errors.Is(err, os.ErrDeadlineExceeded) { // net/http interrupts a read after every request
		cost := Cost(1 + n/bytesPerCost)
		c.reads.Wait(&c.flow, cost)
		c.prepaid.Store(int64(cost))
	}
	return n, err
}
