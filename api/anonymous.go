package api

import (
	"net"
	"sync/atomic"

	"github.com/leasenode/leasenode/lease"
)

// maxAnonymousChecks limits the health checks in progress on an anonymous connection.
const maxAnonymousChecks = 32

// anonymousConn limits the memory of a connection until the policy admits one of its calls. No budget
// counts such a connection. Its methods other than those of [net.Conn] accept a nil receiver, which
// means that there is no policy.
type anonymousConn struct {
	net.Conn
	admitted atomic.Bool
	checks   atomic.Int32
	// writing is full during a write.
	writing chan struct{}
}

func newAnonymousConn(conn net.Conn) *anonymousConn {
	return &anonymousConn{Conn: conn, writing: make(chan struct{}, 1)}
}

// admit lifts the limits.
func (c *anonymousConn) admit() {
	if c.isLimited() {
		c.admitted.Store(true)
	}
}

func (c *anonymousConn) isLimited() bool { return c != nil && !c.admitted.Load() }

// Read waits for the write in progress: gRPC buffers the body of a rejected request until it has
// written the rejection. The keepalive closes a connection that stays blocked.
func (c *anonymousConn) Read(b []byte) (int, error) {
	if c.isLimited() {
		c.writing <- struct{}{}
		<-c.writing
	}
	return c.Conn.Read(b)
}

// Write implements [net.Conn].
func (c *anonymousConn) Write(b []byte) (int, error) {
	if c.isLimited() {
		c.writing <- struct{}{}
		defer func() { <-c.writing }()
	}
	return c.Conn.Write(b)
}

// beginCheck counts a health check until done is called.
func (c *anonymousConn) beginCheck() (done func(), err error) {
	if !c.isLimited() {
		return func() {}, nil
	}
	if c.checks.Add(1) > maxAnonymousChecks {
		c.checks.Add(-1)
		return nil, &lease.ExhaustedError{Resource: "health checks on one unauthenticated connection", Limit: maxAnonymousChecks}
	}
	return func() { c.checks.Add(-1) }, nil
}
