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
	// handshakeCost is for a key exchange and a signature.
	handshakeCost Cost = 32
	// bytesPerCost applies without TLS, where a server reads each HTTP/2 frame separately. One TLS record can hold a
	// thousand.
	bytesPerCost       = 1024
	recordBytesPerCost = 256
)

// Listener paces new connections, and all that they receive. That covers what a server does outside its handlers, such
// as parsing headers and HTTP/2 frames. Its queues must have no timeout.
type Listener struct {
	net.Listener
	Accepts, Reads *Queue
	TLS            bool // the connections carry TLS

	flow Flow
}

// Accept implements [net.Listener]. It returns a [*Conn].
func (l *Listener) Accept() (net.Conn, error) {
	l.Accepts.Wait(&l.flow, acceptCost)
	accepted, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &Conn{Conn: accepted, listener: l}, nil
}

// Conn is a connection of a [Listener].
type Conn struct {
	net.Conn
	listener *Listener
	flow     Flow
	records  records
	prepaid  atomic.Int64 // what remains of the cost of the latest read
}

// Wait returns when work that results from the latest read may begin. That is immediately, as long as the cost of the
// read covers it. Otherwise the work waits as a new flow, and the next read pays for it. It already holds a
// goroutine, so it must go ahead of the reads that would start more.
func (c *Conn) Wait(cost Cost) {
	left := c.prepaid.Add(-int64(cost))
	if left < 0 {
		c.Refund(-cost)
		c.listener.Reads.Wait(new(Flow), cost)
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
	if errors.Is(err, os.ErrDeadlineExceeded) { // net/http interrupts a read after every request
		return n, err
	}
	l := c.listener
	cost := Cost(1 + n/bytesPerCost)
	if l.TLS {
		completed, handshake := c.records.advance(p[:n])
		cost = Cost(1 + completed/recordBytesPerCost)
		if handshake {
			l.Accepts.Wait(&l.flow, handshakeCost)
		}
	}
	l.Reads.Wait(&c.flow, cost)
	c.prepaid.Store(int64(cost))
	return n, err
}
