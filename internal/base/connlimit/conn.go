package connlimit

import (
	"container/list"
	"context"
	"errors"
	"net"
	"sync/atomic"
)

// Conn is a connection in a [Pool]. Until its caller has authenticated, it is "untrusted", which has two consequences:
// the CPU time for its TLS handshake and its traffic is charged to a limited [budget], and the pool may close it to
// make room. The server calls [Conn.Trust] to end both.
//
// A Conn is safe for concurrent use. A nil Conn has no limits: Trust, Admit, Handshake and the Charge methods
// work on it, so callers need not check the result of [Of].
type Conn struct {
	net.Conn
	pool      *Pool
	meter     meter // charges the budget; meter.budget is nil if the port does not limit CPU time
	handshake handshakeTimer
	trusted   atomic.Bool

	// whileOpen ends when the connection or its listener is closed.
	whileOpen context.Context
	endOpen   context.CancelFunc
	// whileUntrusted ends with whileOpen, or when the connection becomes trusted.
	whileUntrusted context.Context
	endUntrusted   context.CancelFunc

	// The mutex of the pool guards these.
	source         *source // the connections of the same IP address
	state          state
	evictableEntry *list.Element // in source.evictable
	identity       string        // the client's authenticated name; "" until Admit has succeeded
}

// Of returns the Conn that conn is or wraps, or nil. A wrapper needs a NetConn method, like [tls.Conn].
func Of(conn net.Conn) *Conn {
	switch c := conn.(type) {
	case *Conn:
		return c
	case interface{ NetConn() net.Conn }:
		return Of(c.NetConn())
	default:
		return nil
	}
}

// Trust records that the caller is valid, which ends the charges and protects c from eviction. It is idempotent.
func (c *Conn) Trust() {
	if c == nil || c.trusted.Load() {
		return
	}
	c.endCharges()
	// Later connections from this address use the budget for known addresses, which strangers cannot drain.
	c.pool.budgets.markKnown(c.meter.address)
	c.protect()
}

// endCharges stops charging c, wakes its waits for the budget, and refunds what it has paid.
func (c *Conn) endCharges() {
	wasTrusted := c.trusted.Swap(true)
	if wasTrusted {
		return
	}
	c.endUntrusted()
	c.handshake.end()
	c.meter.refund()
}

// protect exempts c from eviction. An evicted connection stays open for a few seconds, so c may have been evicted
// already. It then gets its place back if its address still has room, and is closed otherwise.
func (c *Conn) protect() {
	if ok := c.pool.protect(c); !ok {
		_ = c.Close()
	}
}

// Admit counts c against identity until it is closed, or reports false if the identity has too many
// connections. Call it at most once.
func (c *Conn) Admit(identity string) bool {
	if c == nil {
		return true
	}
	ok := c.pool.admitIdentity(c, identity)
	if !ok {
		c.pool.reportRejection("per-identity limit reached", "identity", identity, "address", c.meter.address,
			"limit", threeQuartersOf(c.pool.perAddress), "total_limit", threeQuartersOf(c.pool.total))
	}
	return ok
}

// Close implements [net.Conn].
//
// A handshake in progress keeps counting against the limit on concurrent handshakes, because it goes on using the CPU
// until its next read or write fails.
func (c *Conn) Close() error {
	c.endOpen()
	c.pool.remove(c)
	return c.Conn.Close()
}

// SetWriteBuffer is [net.TCPConn.SetWriteBuffer].
func (c *Conn) SetWriteBuffer(bytes int) error { return setWriteBuffer(c.Conn, bytes) }

func setWriteBuffer(conn net.Conn, bytes int) error {
	if tcp, ok := conn.(interface{ SetWriteBuffer(bytes int) error }); ok {
		return tcp.SetWriteBuffer(bytes)
	}
	return errors.ErrUnsupported
}

// OnClose wraps conn so that Close first calls closed. [Of] still finds the Conn inside.
func OnClose(conn net.Conn, closed func()) net.Conn { return &notifyingConn{conn, closed} }

type notifyingConn struct {
	net.Conn
	closed func()
}

func (c *notifyingConn) NetConn() net.Conn { return c.Conn }

func (c *notifyingConn) SetWriteBuffer(bytes int) error { return setWriteBuffer(c.Conn, bytes) }

func (c *notifyingConn) Close() error {
	c.closed()
	return c.Conn.Close()
}
