package httproute

import (
	"crypto/tls"
	"net"
	"net/http"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/httponce"
)

// This file has the parts of [responseWriter] that work on the client's connection itself.

// hijackedConn reports when it is closed.
type hijackedConn struct {
	net.Conn
	once   sync.Once
	closed chan struct{}
	timer  *time.Timer // of severAfter, or nil; guarded by the mutex of the responseWriter
}

func (c *hijackedConn) Close() error {
	defer c.once.Do(func() { close(c.closed) })
	return c.Conn.Close()
}

func (c *hijackedConn) CloseWrite() error { return httponce.CloseWrite(c.Conn) }

// sever closes the connection without waiting for a stalled client to accept a TLS alert.
func (c *hijackedConn) sever() {
	if secure, ok := c.Conn.(*tls.Conn); ok {
		_ = secure.NetConn().Close()
	}
	_ = c.Close()
}

func (c *hijackedConn) severAfter(delay time.Duration) { c.timer = time.AfterFunc(delay, c.sever) }

func (c *hijackedConn) stopTimer() {
	if c.timer != nil {
		c.timer.Stop()
	}
}

// resetIfUnframed must precede the abort of a response to r. An HTTP/1.0 response can end with its
// connection, so only a TCP reset shows that it is incomplete. nginx sends HTTP/1.0 unless told otherwise.
func resetIfUnframed(w http.ResponseWriter, r *http.Request) {
	if r.ProtoAtLeast(1, 1) {
		return
	}
	conn, _, err := http.NewResponseController(w).Hijack()
	if err != nil {
		return
	}
	if secure, ok := conn.(*tls.Conn); ok {
		conn = secure.NetConn()
	}
	if tcp, ok := conn.(interface{ SetLinger(seconds int) error }); ok {
		_ = tcp.SetLinger(0) // makes Close send a reset
	}
	_ = conn.Close()
}
