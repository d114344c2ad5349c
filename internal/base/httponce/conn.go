package httponce

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"syscall"
)

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// dialPeer wraps the connections of dial in a [peerConn].
func dialPeer(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}

		return &peerConn{Conn: conn}, nil
	}
}

// peerConn is an outgoing connection that hides failed writes after the server has closed it.
//
// A server that rejects an upload responds, for example with 413, and closes the connection while the body is
// still being written. http.Transport would return the write error instead of that response. With the error
// hidden, it reads the response, or finds the connection closed if there is none.
type peerConn struct {
	net.Conn
	// turn is held by a request until it has examined its response's header. http.Transport passes the connection on
	// before that if the response has no body.
	turn        sync.Mutex
	onIdleClose atomic.Pointer[func()] // set until the first read after a response
	closed      atomic.Bool
	stream      atomic.Pointer[streamedBody] // the latest streamed request body, which Close interrupts
}

// attach makes stream, which may be nil, end with the connection.
func (c *peerConn) attach(stream *streamedBody) {
	c.stream.Store(stream)
	if stream != nil && c.closed.Load() {
		_ = stream.Close()
	}
}

func (c *peerConn) Close() error {
	c.closed.Store(true)
	if stream := c.stream.Load(); stream != nil {
		_ = stream.Close()
	}
	return c.Conn.Close()
}

func (c *peerConn) Write(p []byte) (int, error) {
	if c.closed.Load() { // Close may still be in progress
		return 0, net.ErrClosed
	}
	n, err := c.Conn.Write(p)
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		return len(p), nil
	}
	return n, err
}

func (c *peerConn) Read(p []byte) (int, error) {
	onIdleClose := c.onIdleClose.Swap(nil)
	n, err := c.Conn.Read(p)
	closedByServer := n == 0 && err != nil && !c.closed.Load()
	if closedByServer && onIdleClose != nil {
		(*onIdleClose)()
	}
	return n, err
}
