package proxy

import (
	"context"
	"net"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// maxAbandoned is the longest accept queue that Linux allows by default.
	maxAbandoned = 4096
	// abandonedTimeouts is for how many hang timeouts a response is awaited.
	abandonedTimeouts = 10
)

// upstreamConn is a connection to the application that can still show a sign of life after Close.
//
// An overloaded application works through requests whose clients have given up, and the health check
// is queued behind them. Its responses to those requests are all that tells it from a hung one. So
// Close only half-closes a connection that awaits a response, which looks the same to the application.
type upstreamConn struct {
	net.Conn
	app *application

	awaitsResponse atomic.Bool
	closed         atomic.Bool
	reading        sync.Mutex
}

func (c *upstreamConn) Write(p []byte) (int, error) {
	c.awaitsResponse.Store(true)
	return c.Conn.Write(p)
}

func (c *upstreamConn) Read(p []byte) (int, error) {
	c.reading.Lock()
	defer c.reading.Unlock()
	if c.closed.Load() {
		return 0, net.ErrClosed
	}
	n, err := c.Conn.Read(p)
	c.awaitsResponse.Store(false)
	if n > 0 && c.closed.Load() { // this read has overtaken Close
		c.app.noteResponse()
	}
	return n, err
}

func (c *upstreamConn) Close() error {
	alreadyClosed := c.closed.Swap(true)
	if alreadyClosed {
		return net.ErrClosed
	}
	if !c.awaitsResponse.Load() {
		return c.Conn.Close()
	}
	select {
	case c.app.abandoned <- struct{}{}:
	default:
		return c.Conn.Close()
	}
	_ = c.SetDeadline(time.Now()) // ends the reads and writes in progress
	go c.awaitResponse()
	return c.Conn.(*net.TCPConn).CloseWrite()
}

// awaitResponse ends with the application, which waits for it.
func (c *upstreamConn) awaitResponse() {
	defer func() { <-c.app.abandoned }()
	defer c.Conn.Close()
	unbind := context.AfterFunc(c.app.present, func() { _ = c.Conn.Close() })
	defer unbind()
	c.reading.Lock()
	_ = c.SetReadDeadline(time.Now().Add(abandonedTimeouts * c.app.HangTimeout))
	c.reading.Unlock()
	n, _ := c.Conn.Read(make([]byte, 1))
	if n > 0 {
		c.app.noteResponse()
	}
}
