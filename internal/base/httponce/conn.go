package httponce

import (
	"context"
	"crypto/tls"
	"errors"
	"io"
	"net"
	"net/http"
	"sync/atomic"
	"syscall"
)

type dialFunc = func(ctx context.Context, network, address string) (net.Conn, error)

// dialPeer wraps the connections of dial in a [peerConn]. A TLS connection that has negotiated HTTP/2 stays
// unwrapped, because http.Transport uses HTTP/2 only if it gets a *tls.Conn.
func dialPeer(dial dialFunc) dialFunc {
	return func(ctx context.Context, network, address string) (net.Conn, error) {
		conn, err := dial(ctx, network, address)
		if err != nil {
			return nil, err
		}

		if secure, ok := conn.(*tls.Conn); ok {
			if err := secure.HandshakeContext(ctx); err != nil {
				_ = conn.Close()
				return nil, err
			}
			if secure.ConnectionState().NegotiatedProtocol == "h2" {
				return conn, nil
			}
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
	closed atomic.Bool                  // for attach, which may run after Close
	stream atomic.Pointer[streamedBody] // the latest streamed request body, which Close interrupts
}

// attach makes stream end with the connection.
func (c *peerConn) attach(stream *streamedBody) {
	c.stream.Store(stream)
	if c.closed.Load() {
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
	n, err := c.Conn.Write(p)
	if errors.Is(err, syscall.EPIPE) || errors.Is(err, syscall.ECONNRESET) {
		return len(p), nil
	}
	return n, err
}

func (c *peerConn) CloseWrite() error { return CloseWrite(c.Conn) }

// CloseWrite half-closes conn, or returns [http.ErrNotSupported].
func CloseWrite(conn io.Writer) error {
	if half, ok := conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return http.ErrNotSupported
}
