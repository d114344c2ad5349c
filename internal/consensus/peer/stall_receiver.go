package peer

import (
	"net"
	"sync/atomic"
	"time"
)

// receiverConn is a connection that receives raft's requests, one at a time.
//
// A fixed timeout cannot tell a large request on a slow link from a dead peer. So a request may take any time while it
// makes progress. The receiver waits up to timeout for each part of the request, and sends keepalive bytes, so that the
// [senderConn] at the other end keeps waiting too. Between requests, the connection may be idle indefinitely.
type receiverConn struct {
	net.Conn
	timeout time.Duration
	// request is nil between requests. It is atomic because Close can run while a snapshot is being
	// read.
	request atomic.Pointer[incomingRequest]
	began   time.Time // when the current request began

	reading    atomic.Bool // a Read is in progress
	progressed atomic.Bool // a Read has returned since sendKeepalives last checked

	// longTransferAt is shared by all connections of the port. It says when data last arrived for a request that is
	// older than silenceTimeout. The failure detector uses it to tell a busy link from a broken one.
	longTransferAt *atomic.Pointer[time.Time]
}

// incomingRequest is a request that has no response yet.
type incomingRequest struct {
	keepalives *lazyTask     // runs sendKeepalives; a request that ends within one interval gets no keepalive
	stop       chan struct{} // ends the task
}

// Read receives a part of a request. The first part starts the keepalives, and each further one must arrive
// within the timeout.
func (c *receiverConn) Read(b []byte) (int, error) {
	var deadline time.Time // none between requests
	idle := c.request.Load() == nil
	if !idle {
		deadline = time.Now().Add(c.timeout)
	}

	_ = c.SetReadDeadline(deadline)
	c.reading.Store(true)
	n, err := c.Conn.Read(b)
	c.progressed.Store(true)
	c.reading.Store(false)

	switch {
	case err != nil:
		_ = c.Conn.Close() // the rest of the request must not be parsed as the next one
	case idle:
		c.beginRequest()
	case time.Since(c.began) > silenceTimeout:
		c.longTransferAt.Store(new(time.Now()))
	}
	return n, err
}

// Write sends the response. It stops the keepalives first, so that none ends up inside it.
func (c *receiverConn) Write(b []byte) (int, error) {
	c.endRequest()
	return c.Conn.Write(b)
}

func (c *receiverConn) Close() error {
	defer c.endRequest()
	return c.Conn.Close()
}

// beginRequest sends keepalives until endRequest is called.
func (c *receiverConn) beginRequest() {
	c.began = time.Now()
	stop := make(chan struct{})
	task := startLazily(keepaliveInterval(c.timeout), func() error { return c.sendKeepalives(stop) })
	c.request.Store(&incomingRequest{keepalives: task, stop: stop})
}

func (c *receiverConn) endRequest() {
	request := c.request.Swap(nil)
	if request != nil {
		close(request.stop)
		_ = request.keepalives.wait()
	}
}

// sendKeepalives sends one keepalive in each interval in which the request is alive, until stop is closed.
func (c *receiverConn) sendKeepalives(stop <-chan struct{}) error {
	for {
		select {
		case <-stop:
			return nil
		default:
		}

		// The request is alive if more of it has arrived, or if raft is working on it instead of reading.
		progressed := c.progressed.Swap(false)
		if progressed || !c.reading.Load() {
			if _, err := c.Conn.Write([]byte{keepalive}); err != nil {
				return err
			}
		}

		select {
		case <-stop:
		case <-time.After(keepaliveInterval(c.timeout)):
		}
	}
}
