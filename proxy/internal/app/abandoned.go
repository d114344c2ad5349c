package app

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
	"time"
)

// abandonedTimeoutFactor is how long the connection of an abandoned request is kept, as a multiple of --hang-timeout.
const abandonedTimeoutFactor = 10

// resetOnClose is the argument of SetLinger with which Close resets a connection.
const resetOnClose = 0

// upstreamConn wraps each TCP connection to the application, in order to notice the response to an "abandoned"
// request: one whose client has given up.
//
// The proxy concludes that the application has hung if it sends nothing for --hang-timeout. An overloaded
// application can spend that whole time on abandoned requests, with the health check queued behind them. If the
// proxy closed their connections, it would miss the responses, and kill an application that is working.
//
// So while a response is outstanding, Close shuts down only the sending side. The application sees an ordinary
// close, and the proxy keeps listening.
type upstreamConn struct {
	net.Conn
	app *Run

	responseOutstanding atomic.Bool // something was written after the latest read
	resets              atomic.Bool // see SetLinger
	closed              atomic.Bool // Close has been called
	reading             sync.Mutex  // held during Read
}

func (c *upstreamConn) Write(p []byte) (int, error) {
	c.responseOutstanding.Store(true)
	return c.Conn.Write(p)
}

func (c *upstreamConn) Read(p []byte) (int, error) {
	c.reading.Lock()
	defer c.reading.Unlock()
	if c.closed.Load() {
		return 0, net.ErrClosed
	}
	n, err := c.Conn.Read(p)
	c.responseOutstanding.Store(false)
	if n > 0 && c.closed.Load() {
		// The response arrived during Close, so awaitResponse will not see it.
		c.app.vitals.noteResponse()
	}
	return n, err
}

// SyscallConn lets package httponce poll the socket.
func (c *upstreamConn) SyscallConn() (syscall.RawConn, error) {
	return c.Conn.(*net.TCPConn).SyscallConn()
}

// SetLinger lets package httponce make Close reset the connection, which then cannot stay open for a response.
func (c *upstreamConn) SetLinger(seconds int) error {
	c.resets.Store(seconds == resetOnClose)
	return c.Conn.(*net.TCPConn).SetLinger(seconds)
}

// Close closes the connection, or leaves that to awaitResponse if a response is outstanding.
func (c *upstreamConn) Close() error {
	alreadyClosed := c.closed.Swap(true)
	if alreadyClosed {
		return net.ErrClosed
	}
	if !c.responseOutstanding.Load() || c.resets.Load() {
		return c.Conn.Close()
	}

	// Take a slot. awaitResponse gives it back.
	select {
	case c.app.abandonedSlots <- struct{}{}:
	default: // too many are open already
		return c.Conn.Close()
	}
	_ = c.SetDeadline(time.Now()) // ends the reads and writes in progress
	go c.awaitResponse()
	return c.Conn.(*net.TCPConn).CloseWrite()
}

// awaitResponse waits for the first byte of the response, records it as a sign of life, and closes the
// connection. It gives up when the application is gone, so that [Run.run] can wait for it.
func (c *upstreamConn) awaitResponse() {
	defer func() { <-c.app.abandonedSlots }()
	defer c.Conn.Close()
	unbind := context.AfterFunc(c.app.present, func() { _ = c.Conn.Close() })
	defer unbind()

	// The Read that Close has interrupted must return before the deadline is extended.
	c.reading.Lock()
	_ = c.SetReadDeadline(time.Now().Add(abandonedTimeoutFactor * c.app.config.HangTimeout))
	c.reading.Unlock()

	n, _ := c.Conn.Read(make([]byte, 1))
	if n > 0 {
		c.app.vitals.noteResponse()
	}
}

// awaitAbandoned waits until the connections of abandoned requests are closed, and allows no new ones.
func (a *Run) awaitAbandoned() {
	for range cap(a.abandonedSlots) {
		a.abandonedSlots <- struct{}{}
	}
}
