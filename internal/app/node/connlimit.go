package node

import (
	"net"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"

	"github.com/leasenode/leasenode/api"
)

const (
	// DefaultClientConnections is ClientConnections if nothing is said.
	DefaultClientConnections = 2000
	// MaxClientConnections is the most that it may be.
	MaxClientConnections = 1 << 20
	// peerConnections is how many connections one address can have to the peer port. A peer needs
	// some 20, and all nodes of a cluster can have the same address.
	peerConnections = 500
	// rejectionTime is how long a refused connection stays open. A client that connects again at once
	// would otherwise cost a processor.
	rejectionTime = 3 * time.Second
)

// connLimit is a listener that refuses the connections that its pool does not admit.
type connLimit struct {
	net.Listener
	pool     *connPool
	rejected prometheus.Counter
	logger   hclog.Logger
	warn     rate.Sometimes
}

// rejectedConnections is the metric of all ports.
func rejectedConnections() *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "leasenode_connections_rejected_total",
		Help: "Connections closed because their address, their identity or the node had too many already, by the port (peer, api, http or web).",
	}, []string{"port"})
}

func newConnLimit(l net.Listener, pool *connPool, rejected prometheus.Counter, logger hclog.Logger) *connLimit {
	return &connLimit{Listener: l, pool: pool, rejected: rejected, logger: logger, warn: rate.Sometimes{Interval: 10 * time.Second}}
}

// Accept implements [net.Listener].
func (l *connLimit) Accept() (net.Conn, error) {
	for {
		conn, err := l.Listener.Accept()
		if err != nil {
			return nil, err
		}
		host, _, err := net.SplitHostPort(conn.RemoteAddr().String())
		if err != nil { // not of a network, as in a simulation
			return conn, nil
		}
		if release, ok := l.pool.admit(host); ok {
			return &pooledConn{notifyingConn: notifyingConn{conn, release}, limit: l, host: host}, nil
		}
		l.reject(conn, host)
		l.rejected.Inc()
		l.warn.Do(func() {
			l.logger.Warn("closing connections: their address or the node has too many already", "address", host, "limit", l.pool.perAddress, "total_limit", l.pool.total, "at", l.Addr().String())
		})
	}
}

func (l *connLimit) reject(conn net.Conn, host string) {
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
	limit *connLimit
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
			l.logger.Warn("closing connections: their identity has too many already", "identity", identity, "address", c.host, "limit", shareOf(l.pool.perAddress), "total_limit", shareOf(l.pool.total))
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

// notifyingConn calls closed before it is closed.
type notifyingConn struct {
	net.Conn
	closed func()
}

// SetWriteBuffer is that of [net.TCPConn]. Other connections have no buffer of the system.
func (c *notifyingConn) SetWriteBuffer(bytes int) error {
	if tcp, ok := c.Conn.(interface{ SetWriteBuffer(bytes int) error }); ok {
		return tcp.SetWriteBuffer(bytes)
	}
	return nil
}

// Admit implements [api.LimitedConn] by asking the wrapped connection.
func (c *notifyingConn) Admit(identity string) bool {
	limited, ok := c.Conn.(api.LimitedConn)
	return !ok || limited.Admit(identity)
}

func (c *notifyingConn) Close() error {
	c.closed()
	return c.Conn.Close()
}
