package connlimit

import (
	"container/list"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"net/http"
	"sync/atomic"
	"time"
)

// Conn is a connection in a [Pool]. It starts out untrusted: its handshake and its traffic are
// charged to a [budget] of CPU time, and the pool may evict it. [Conn.Trust] ends both.
//
// A budget also has a few slots, which limit how many TLS handshakes compute at once. A handshake pays for the
// time in which it holds a slot. It must not hold one while it waits for the network, or a silent client could
// block all handshakes. So Read and Write release the slot before their I/O, and take one again afterwards.
//
// A Conn is safe for concurrent use. A nil Conn has no limits: Trust, Admit, Handshake and the Charge methods
// work on it, so callers need not check the result of [Of].
type Conn struct {
	net.Conn
	pool    *Pool
	meter   meter // charges the budget; meter.budget is nil if the port does not limit CPU time
	trusted atomic.Bool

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
	c.pool.known.Add(c.meter.address, struct{}{})
	c.protect()
}

// endCharges stops charging c, wakes its waits for the budget, and refunds what it has paid.
func (c *Conn) endCharges() {
	wasTrusted := c.trusted.Swap(true)
	if wasTrusted {
		return
	}
	c.endUntrusted()
	c.meter.endHandshake()
	c.meter.refund()
}

// protect exempts c from eviction. An evicted connection lingers before it is closed, and can still be saved here,
// unless its address has reached the connection limit meanwhile. In that case c is closed.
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

func (c *Conn) hasBudget() bool { return c != nil && c.meter.budget != nil }

func (c *Conn) isMetered() bool { return c.hasBudget() && !c.trusted.Load() }

// Handshake calls run, which performs the TLS handshake of c, and charges the time that it computes.
// It may fail without calling run, and then closes c.
func (c *Conn) Handshake(run func() error) error {
	if !c.isMetered() {
		return run()
	}
	c.meter.handshaking.Store(true)
	defer c.meter.endHandshake()
	// Take a slot now, instead of at the first Read. The server may have buffered the ClientHello already, and
	// then the handshake starts to compute without a Read.
	if err := c.spend(work{needsSlot: true}); err != nil {
		return err
	}
	return run()
}

// TrackHandshake is [Conn.Handshake] for an [http.Server] that terminates TLS. Use it as its ConnState.
func TrackHandshake(conn net.Conn, state http.ConnState) {
	_, secured := conn.(*tls.Conn)
	c := Of(conn)
	if !secured || !c.isMetered() {
		return
	}
	if state == http.StateNew {
		c.meter.handshaking.Store(true)
	} else {
		c.meter.endHandshake()
	}
}

// ChargeTransfer waits until an untrusted connection may process that many bytes. [Conn.Read] already charges for
// incoming bytes, so servers call this for what they write, and for each frame. If it fails, c is closed.
func (c *Conn) ChargeTransfer(bytes int) error {
	if !c.isMetered() {
		return nil
	}
	return c.spend(work{cost: transferCost(bytes)})
}

// ChargeRequest charges for a request that has failed to authenticate, and waits until the budget
// allows it. cost is the request's measured CPU time, which is capped and added to the fixed stepCost. It reports false
// if it has given up waiting.
//
// It also applies to a trusted connection, because a load balancer may send the requests of valid and invalid
// clients on the same one. It ignores the request's context, or a client could avoid the charge by canceling.
func (c *Conn) ChargeRequest(cost time.Duration) bool {
	if !c.hasBudget() {
		return true
	}
	return c.meter.spend(c.whileOpen, work{cost: stepCost + min(cost, maxMeasuredCost)})
}

// spend waits until the budget allows w, or c becomes trusted. If it gives up, it closes c.
func (c *Conn) spend(w work) error {
	granted := c.meter.spend(c.whileUntrusted, w)
	if granted || c.trusted.Load() {
		return nil
	}
	_ = c.Close()
	return errOverBudget
}

// Read implements [net.Conn]. An untrusted connection pays for the bytes before the server gets them.
func (c *Conn) Read(b []byte) (int, error) {
	if !c.isMetered() {
		return c.Conn.Read(b)
	}
	c.meter.releaseSlot()
	n, err := c.Conn.Read(b)
	if n == 0 {
		return 0, err
	}
	if err := c.spend(work{cost: transferCost(n), needsSlot: c.meter.handshaking.Load()}); err != nil {
		return 0, err
	}
	return n, err
}

// Write implements [net.Conn]. It never waits for the budget. Closing a TLS connection writes an alert, so a
// wait here would block Close.
func (c *Conn) Write(b []byte) (int, error) {
	hadSlot := c.meter.slotTaken.Load() != nil
	c.meter.releaseSlot()
	n, err := c.Conn.Write(b)
	if hadSlot {
		// After a write, a handshake usually reads, and Read would take a slot. But a client can send its next
		// message in advance, such as a second ClientHello. The handshake then computes without another Read,
		// and that must be charged too.
		c.meter.budget.retakeSlot()
		c.meter.holdSlot()
	}
	return n, err
}

// Close implements [net.Conn]. It does not release the slot of a handshake, which goes on computing until its
// next read or write fails.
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
