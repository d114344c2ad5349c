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

// Proxy has the limits of "leasenode proxy": a pool for the port of the application's clients, and one for the
// metrics port.
//
// Unlike a node, a proxy authenticates nobody, and all its traffic may come from one load balancer. So the pool
// [Proxy.Clients] limits neither the connections of an address nor the rate of requests.
type Proxy struct {
	// The HTTP server on the Clients pool must use [TrackRequests].
	Clients, Metrics *Pool
	// Requests limits the requests in progress. Each needs an outgoing connection, and one HTTP/2
	// connection carries hundreds.
	Requests int
}

// NewProxy divides the descriptors. The shares are:
//
//	7/16      connections from clients
//	7/16      outgoing connections, one for each request in progress
//	1/32      connections to the metrics port, up to maxUntrusted
//	the rest  files, the cluster, callbacks and health checks
func NewProxy(cfg ProxyConfig) Proxy {
	limit := cmp.Or(cfg.Descriptors, maxDescriptors)
	clients := limit / 16 * 7
	metrics := min(limit/32, maxUntrusted)

	// maxUntrusted limits the connections that the pool may close to make room. Here those are the idle ones, and all
	// may be idle at once; see [TrackRequests].
	forClients := limits{total: clients, perAddress: clients, maxUntrusted: clients}
	if cfg.TLS {
		// A pool limits concurrent TLS handshakes only if it has a CPU budget. To get that limit, give it a budget
		// that hardly ever runs out.
		const allProcessors = 1
		forClients.cpu = allProcessors
	}

	forMetrics := limits{
		total:        metrics,
		perAddress:   shareOf(metrics), // three quarters
		maxUntrusted: metrics,
		cpu:          2 * otherCPU, // 1/16 of all processors
	}
	return Proxy{Clients: newPool(forClients, cfg.Logger), Metrics: newPool(forMetrics, cfg.Logger), Requests: clients}
}

// TrackRequests is the ConnState of an [http.Server] without authentication. A new connection's CPU time counts against
// the pool's budget until its first request.
//
// A full pool evicts (closes) a connection to admit a new one, but never a "protected" one. A node protects a
// connection when its caller has authenticated. Here nobody does, so a connection is protected while a request is in
// progress, and idle connections make room for new ones.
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
		p.setStateLocked(c, evictable)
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
