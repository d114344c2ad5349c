package connlimit

import (
	"container/list"
	"context"
	"errors"
	"net"
	"sync/atomic"
)

// Conn is a connection in a [Pool]. It starts out untrusted: its handshake and its traffic are
// charged to a [budget] of CPU time, and the pool may evict it. [Conn.Trust] ends both.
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

// protect exempts c from eviction. If the pool has already evicted c, but not yet closed it, c gets its place back. If
// its address has no room for it any more, c is closed.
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
			"limit", shareOf(c.pool.perAddress), "total_limit", shareOf(c.pool.total))
	}
	return ok
}

// Close implements [net.Conn]. Only a few handshakes may compute at a time, each in a "slot". Close does not free the
// slot of c, because its handshake goes on computing until the next read or write fails.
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
