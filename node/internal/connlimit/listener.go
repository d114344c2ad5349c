package connlimit

import (
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/leasenode/leasenode/api"
)

// rejectionTime is how long a rejected connection stays open, so that a client that reconnects
// in a tight loop cannot saturate a CPU.
const rejectionTime = 3 * time.Second

// listener rejects the connections that its pool does not admit.
type listener struct {
	net.Listener
	pool     *pool
	rejected prometheus.Counter
	logger   hclog.Logger
	warn     rate.Sometimes
}

func newListener(l net.Listener, pool *pool, rejected prometheus.Counter, logger hclog.Logger) *listener {
	return &listener{Listener: l, pool: pool, rejected: rejected, logger: logger, warn: rate.Sometimes{Interval: 10 * time.Second}}
}

// Accept implements [net.Listener].
func (l *listener) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		host, _, err := net.SplitHostPort(conn.RemoteAddr().String())
		if err != nil { // not an IP connection, as in the simulation
			return conn, nil
		}
		if release, ok := l.pool.admit(host); ok {
			return &pooledConn{notifyingConn: notifyingConn{conn, release}, limit: l, host: host}, nil
		}
		l.reject(conn, host)
		l.rejected.Inc()
		l.warn.Do(func() {
			l.logger.Warn("rejecting connections: per-address or total limit reached", "address", host, "limit", l.pool.perAddress, "total_limit", l.pool.total, "listen_addr", l.Addr().String())
		})
	}
}

func (l *listener) reject(conn net.Conn, host string) {
	release, ok := l.pool.linger(host)
	if !ok {
		_ = conn.Close()
		return
	}
	time.AfterFunc(rejectionTime, func() {
		release()
		_ = conn.Close()
	})
}

// pooledConn is a connection that a pool has admitted.
type pooledConn struct {
	notifyingConn
	limit *listener
	host  string

	mu              sync.Mutex
	isClosed        bool
	releaseIdentity func() // nil while no identity is counted
}

// Admit implements [api.LimitedConn].
func (c *pooledConn) Admit(identity string) (ok bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.isClosed {
		return false
	}
	l := c.limit
	if c.releaseIdentity, ok = l.pool.admitIdentity(identityAt{identity, c.host}); !ok {
		l.rejected.Inc()
		l.warn.Do(func() {
			l.logger.Warn("rejecting connections: per-identity limit reached", "identity", identity, "address", c.host, "limit", shareOf(l.pool.perAddress), "total_limit", shareOf(l.pool.total))
		})
	}
	return ok
}

func (c *pooledConn) Close() error {
	c.mu.Lock()
	if c.releaseIdentity != nil {
		c.releaseIdentity()
	}
	c.isClosed, c.releaseIdentity = true, nil
	c.mu.Unlock()
	return c.notifyingConn.Close()
}

// OnClose returns a connection that calls closed before it closes conn, and keeps its limits.
func OnClose(conn net.Conn, closed func()) net.Conn { return &notifyingConn{conn, closed} }

type notifyingConn struct {
	net.Conn
	closed func()
}

// SetWriteBuffer forwards to the wrapped connection if it has a socket buffer.
func (c *notifyingConn) SetWriteBuffer(bytes int) error {
	if tcp, ok := c.Conn.(interface{ SetWriteBuffer(bytes int) error }); ok {
		return tcp.SetWriteBuffer(bytes)
	}
	return nil
}

// Admit implements [api.LimitedConn] by delegating to the wrapped connection.
func (c *notifyingConn) Admit(identity string) bool {
	limited, ok := c.Conn.(api.LimitedConn)
	return !ok || limited.Admit(identity)
}

func (c *notifyingConn) Close() error {
	c.closed()
	return c.Conn.Close()
}
