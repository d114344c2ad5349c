package httponce

import (
	"context"
	"errors"
	"net"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// dialPeer wraps the connections of dial in a [peerConn].
func dialPeer(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}

		return &peerConn{Conn: conn, changed: make(chan struct{}, 1)}, nil
	}
}

// whileRequested ends a dial with its request. http.Transport would keep dialing, so the sockets of a server that
// accepts nothing would pile up.
func whileRequested(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		return dial(ctx.Value(deliveryKey{}).(*delivery).ctx, network, address)
	}
}

var errUnsafeReuse = errors.New("the server has closed a reused connection, or has sent data without a request")

// peerConn is an outgoing connection. It is reused only if the previous response has left nothing behind, which would
// pass for the next response.
type peerConn struct {
	net.Conn
	// turn is held by a request until it has examined its response's header. http.Transport passes the connection on
	// before that if the response has no body.
	turn sync.Mutex
	// kept is set from the end of a response until the next read. It reports that reuse is unsafe.
	kept    atomic.Pointer[func(surplus bool)]
	written atomic.Bool // since the latest response
	reading atomic.Bool
	closed  atomic.Bool
	changed chan struct{}                // signaled when reading or closed is set
	stream  atomic.Pointer[streamedBody] // the latest streamed request body, which Close interrupts
}

// keep is called when http.Transport has kept c for another request.
func (c *peerConn) keep(onUnsafeReuse func(surplus bool)) {
	c.written.Store(false)
	c.kept.Store(&onUnsafeReuse)
}

// awaitIdle reports whether a kept connection is usable. http.Transport offers it before it has looked for surplus
// input in its buffer. It then either closes the connection, or reads again.
func (c *peerConn) awaitIdle() bool {
	for !c.reading.Load() && !c.closed.Load() {
		<-c.changed
	}
	return !c.closed.Load()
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
	wakeup.Signal(c.changed)
	if stream := c.stream.Load(); stream != nil {
		_ = stream.Close()
	}
	return c.Conn.Close()
}

// Write hides a failure after the server has closed the connection.
//
// A server that rejects an upload responds, for example with 413, and closes the connection while the body is
// still being written. http.Transport would return the write error instead of that response. With the error
// hidden, it reads the response, or finds the connection closed if there is none.
func (c *peerConn) Write(p []byte) (int, error) {
	if c.closed.Load() { // Close may still be in progress
		return 0, net.ErrClosed
	}
	c.written.Store(true)
	n, err := c.Conn.Write(p)
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		return len(p), nil
	}
	return n, err
}

func (c *peerConn) Read(p []byte) (int, error) {
	onUnsafeReuse := c.kept.Swap(nil)
	if onUnsafeReuse != nil { // before awaitIdle lets the next request go
		if found, isData := hasInput(c.Conn); found {
			return 0, c.distrust(*onUnsafeReuse, isData)
		}
	}
	c.reading.Store(true)
	wakeup.Signal(c.changed)
	n, err := c.Conn.Read(p)
	c.reading.Store(false)
	isResponse := n > 0 && c.written.Load()
	if onUnsafeReuse != nil && !isResponse {
		return 0, c.distrust(*onUnsafeReuse, n > 0)
	}
	return n, err
}

// distrust reports a kept connection that has had anything but a response, unless this side has closed it.
func (c *peerConn) distrust(onUnsafeReuse func(surplus bool), surplus bool) error {
	if c.closed.Load() {
		return net.ErrClosed
	}
	onUnsafeReuse(surplus)
	return errUnsafeReuse
}
