package node

import (
	"net"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"golang.org/x/time/rate"
)

const (
	// DefaultClientConnections is ClientConnections if nothing is said.
	DefaultClientConnections = 2000
	// MaxClientConnections is the most that it may be.
	MaxClientConnections = 1 << 20
	// peerConnections is how many connections one address can have to the peer port. A peer needs
	// some 20, and all nodes of a cluster can have the same address.
	peerConnections = 500
	// refusalTime is how long a refused connection stays open. A client that connects again at once
	// would otherwise cost a processor.
	refusalTime = 3 * time.Second
)

// connLimit is a listener that refuses the connections that its pool does not admit.
type connLimit struct {
	net.Listener
	pool    *connPool
	refused prometheus.Counter
	logger  hclog.Logger
	warn    rate.Sometimes
}

// refusedConnections is the metric of all ports.
func refusedConnections() *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "leasenode_connections_refused_total",
		Help: "Connections closed because their address or the node had too many already, by the port (peer, api, http or web).",
	}, []string{"port"})
}

func newConnLimit(l net.Listener, pool *connPool, refused prometheus.Counter, logger hclog.Logger) *connLimit {
	return &connLimit{Listener: l, pool: pool, refused: refused, logger: logger, warn: rate.Sometimes{Interval: 10 * time.Second}}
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
			return &notifyingConn{Conn: conn, closed: release}, nil
		}
		l.refuse(conn, host)
		l.refused.Inc()
		l.warn.Do(func() {
			l.logger.Warn("closing connections: their address or the node has too many already", "address", host, "limit", l.pool.perAddress, "total_limit", l.pool.total, "at", l.Addr().String())
		})
	}
}

func (l *connLimit) refuse(conn net.Conn, host string) {
	release, ok := l.pool.linger(host)
	if !ok {
		_ = conn.Close()
		return
	}
	time.AfterFunc(refusalTime, func() {
		release()
		_ = conn.Close()
	})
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

func (c *notifyingConn) Close() error {
	c.closed()
	return c.Conn.Close()
}
