package node

import (
	"net"
	"sync"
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

// connLimit is a listener that refuses the connections of an address that has too many already, so
// that it leaves some to others. It closes them some seconds later, up to as many as the address can
// have, and what is beyond that at once.
type connLimit struct {
	net.Listener
	most    int
	refused prometheus.Counter
	logger  hclog.Logger
	warn    rate.Sometimes

	mu       sync.Mutex
	open     map[string]int // by IP address
	refusals map[string]int // those that are still open
}

// refusedConnections is the metric of all ports.
func refusedConnections() *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "leasenode_connections_refused_total",
		Help: "Connections closed because their address had too many already, by the port (peer, api, http or web).",
	}, []string{"port"})
}

func newConnLimit(l net.Listener, most int, refused prometheus.Counter, logger hclog.Logger) *connLimit {
	return &connLimit{Listener: l, most: most, refused: refused, logger: logger, warn: rate.Sometimes{Interval: 10 * time.Second}, open: map[string]int{}, refusals: map[string]int{}}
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
		if l.add(l.open, host) {
			return &notifyingConn{Conn: conn, closed: sync.OnceFunc(func() { l.remove(l.open, host) })}, nil
		}
		l.refuse(conn, host)
		l.refused.Inc()
		l.warn.Do(func() {
			l.logger.Warn("closing connections: their address has too many already", "address", host, "limit", l.most, "at", l.Addr().String())
		})
	}
}

func (l *connLimit) refuse(conn net.Conn, host string) {
	if !l.add(l.refusals, host) {
		_ = conn.Close()
		return
	}
	time.AfterFunc(refusalTime, func() {
		l.remove(l.refusals, host)
		_ = conn.Close()
	})
}

// add counts one more for host, unless it has the most that it can have.
func (l *connLimit) add(counts map[string]int, host string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if counts[host] >= l.most {
		return false
	}
	counts[host]++
	return true
}

func (l *connLimit) remove(counts map[string]int, host string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if counts[host]--; counts[host] == 0 {
		delete(counts, host)
	}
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
