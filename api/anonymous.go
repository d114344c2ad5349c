package api

import (
	"context"
	"errors"
	"net"
	"sync/atomic"

	"golang.org/x/time/rate"

	"github.com/leasenode/leasenode/internal/base/connlimit"
)

const (
	// anonymousRate and anonymousBurst limit the reads and writes per second. A health check takes up
	// to 10, and loading the web UI about 100.
	anonymousRate  = 50
	anonymousBurst = 200
	// A large read or write counts once more for every anonymousUnit bytes.
	anonymousUnit = 16 << 10
)

// anonymousConn limits what a client's connection can cost the node while it is anonymous, that is, until one
// of its requests has been authenticated. [Config.authenticate] then calls admit, after which reads and writes
// pass straight through. Until then, there are two limits:
//
//   - Reads and writes wait for a rate limiter.
//   - Reads wait while the backlog is too large. The backlog is the requests that have no complete response
//     yet.
//
// Both limits delay instead of rejecting, because a valid client may send many requests while the node is still
// verifying the credentials of the first.
//
// An anonymousConn sits between TLS and the gRPC or HTTP server, because those servers also spend memory and
// time on input that reaches no handler.
type anonymousConn struct {
	net.Conn
	shared   *connlimit.Conn // charges the CPU budget that all connections of the address share
	pace     *rate.Limiter   // limits the reads and writes of this connection
	backlog  *http2Backlog
	admitted atomic.Bool // a request has been authenticated

	waitCtx        context.Context // for reads and writes that wait for a limit
	interruptWaits context.CancelFunc
}

func newAnonymousConn(conn net.Conn, shared *connlimit.Conn) *anonymousConn {
	c := &anonymousConn{
		Conn:    conn,
		shared:  shared,
		pace:    rate.NewLimiter(anonymousRate, anonymousBurst),
		backlog: newHTTP2Backlog(),
	}
	c.waitCtx, c.interruptWaits = context.WithCancel(context.Background())
	return c
}

// admit lifts the limits. c may be nil.
func (c *anonymousConn) admit() {
	if c != nil && !c.admitted.Load() {
		c.admitted.Store(true)
		c.interruptWaits()
		c.shared.Trust()
	}
}

// Close implements [net.Conn].
func (c *anonymousConn) Close() error {
	defer c.interruptWaits()
	return c.Conn.Close()
}

// Read implements [net.Conn].
func (c *anonymousConn) Read(b []byte) (int, error) {
	if c.admitted.Load() {
		return c.Conn.Read(b)
	}
	size, err := c.backlog.awaitCapacity(c.waitCtx, len(b))
	if errors.Is(err, context.Canceled) { // c was admitted or closed meanwhile
		return c.Conn.Read(b)
	}
	if err != nil {
		return 0, err
	}

	n, err := c.Conn.Read(b[:size])
	if n > 0 {
		c.backlog.noteRead(b[:n])
		if err := c.charge(n); err != nil {
			return 0, err
		}
	}
	return n, err
}

// Write implements [net.Conn].
func (c *anonymousConn) Write(b []byte) (int, error) {
	if c.admitted.Load() {
		return c.Conn.Write(b)
	}
	c.backlog.beginWrite()
	defer c.backlog.endWrite(b)
	if err := c.charge(len(b)); err != nil {
		return 0, err
	}
	return c.Conn.Write(b)
}

// charge waits until the limits allow one read or write.
func (c *anonymousConn) charge(size int) error {
	tokens := min(1+size/anonymousUnit, anonymousBurst)
	_ = c.pace.WaitN(c.waitCtx, tokens) // fails once the limits are lifted
	return c.shared.ChargeTransfer(size)
}
