package connlimit

import (
	"cmp"
	"errors"
	"net"
	"net/http"
	"time"
)

// ScrapeCost estimates the CPU time of a request for a proxy's metrics.
const ScrapeCost = 2 * time.Millisecond

// ProxyConfig configures a [Proxy].
type ProxyConfig struct {
	// Descriptors is how many file descriptors the proxy may use besides those of its databases; 0 for no limit.
	Descriptors int
	TLS         bool
	Logger      Logger
}

// Proxy has the limits of a proxy. It authenticates nobody, and all its traffic may come from one load
// balancer. So Clients limits neither the connections of an address nor the rate of requests.
type Proxy struct {
	// The server of Clients must use [TrackRequests].
	Clients, Metrics *Pool
	// Requests limits the requests in progress. Each needs an outgoing connection, and one HTTP/2
	// connection carries hundreds.
	Requests int
}

// NewProxy divides the descriptors. It reserves about a tenth for files, the cluster, callbacks and health checks.
func NewProxy(cfg ProxyConfig) Proxy {
	limit := cmp.Or(cfg.Descriptors, maxDescriptors)
	// Incoming connections get 7/16 of the descriptors, and the outgoing ones of requests as many again.
	clients := limit / 16 * 7
	metrics := min(limit/32, maxUntrusted)
	forClients := limits{total: clients, perAddress: clients, maxEvictable: clients}
	if cfg.TLS {
		forClients.cpu = 1 // in effect, only the slots for handshakes apply
	}
	forMetrics := limits{total: metrics, perAddress: shareOf(metrics), maxEvictable: metrics, cpu: 2 * otherCPU}
	return Proxy{Clients: newPool(forClients, cfg.Logger), Metrics: newPool(forMetrics, cfg.Logger), Requests: clients}
}

// TrackRequests is the ConnState of an [http.Server] without authentication. It trusts a connection from
// its first request, and protects it from eviction only while it has one.
func TrackRequests(conn net.Conn, state http.ConnState) {
	TrackHandshake(conn, state)
	c := Of(conn)
	if c == nil {
		return
	}
	switch state {
	case http.StateActive:
		c.endCharges()
		c.protect()
	case http.StateIdle:
		c.pool.unprotect(c)
	}
}

func (p *Pool) unprotect(c *Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.state == protected {
		p.moveLocked(c, evictable)
	}
}

// CloseWrite is [net.TCPConn.CloseWrite].
func (c *Conn) CloseWrite() error {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		return tcp.CloseWrite()
	}
	return errors.ErrUnsupported
}

// SetLinger is [net.TCPConn.SetLinger].
func (c *Conn) SetLinger(seconds int) error {
	if tcp, ok := c.Conn.(*net.TCPConn); ok {
		return tcp.SetLinger(seconds)
	}
	return errors.ErrUnsupported
}
