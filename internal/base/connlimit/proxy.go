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

const (
	// maxAbandoned is the longest accept queue that Linux allows an application by default.
	maxAbandoned = 4096
	// memoryPerConnection is twice the largest header that a client can leave unfinished.
	memoryPerConnection = 128 << 10
	// maxMemory takes the place of a limit that is unknown or higher.
	maxMemory = 1 << 40
)

// ProxyConfig configures a [Proxy].
type ProxyConfig struct {
	// Descriptors is how many file descriptors the proxy may use besides those of its databases; 0 for no limit.
	Descriptors int
	// Memory is how many bytes the proxy may use; 0 for no limit.
	Memory int64
	Logger Logger
}

// Proxy has the limits of "leasenode proxy": one [Pool] of connections for the port of the application's clients, and
// one for the metrics port.
//
// Unlike a node, a proxy authenticates nobody, and all its traffic may come from one load balancer. So the pool
// [Proxy.Clients] limits neither the connections of an address nor CPU time, which the proxy shares by key.
type Proxy struct {
	// The HTTP server on the Clients pool must use [TrackRequests].
	Clients, Metrics *Pool
	// Requests limits the requests in progress. A limit on connections is not enough: each request needs an outgoing
	// connection, and one incoming HTTP/2 connection can carry hundreds of requests.
	//
	// There are fewer requests than connections, so that a full proxy can still shed requests and respond to its peers.
	Requests int
	// RequestBytes limits the memory of those requests.
	RequestBytes int64
	// Abandoned limits the outgoing connections that stay open after their request has ended.
	Abandoned int
}

// NewProxy divides the descriptors. The shares are:
//
//	7/16      connections from clients
//	7/16      outgoing connections; requests in progress need one each, and get 7/8 of them
//	1/16      outgoing connections of abandoned requests, but at most maxAbandoned (4,096)
//	1/32      connections to the metrics port, but at most maxUntrusted (4,096)
//	the rest  files, the cluster, callbacks and health checks
//
// Connections and requests also get at most half of the memory each.
func NewProxy(cfg ProxyConfig) Proxy {
	descriptors := cmp.Or(cfg.Descriptors, maxDescriptors)
	memory := min(cmp.Or(cfg.Memory, maxMemory), maxMemory)
	clients := min(descriptors/16*7, int(memory/memoryPerConnection))
	metrics := min(descriptors/32, maxUntrusted)
	return Proxy{
		Clients:      newPool(proxyClientLimits(clients), cfg.Logger),
		Metrics:      newPool(proxyMetricsLimits(metrics), cfg.Logger),
		Requests:     clients * 7 / 8,
		RequestBytes: memory / 2,
		Abandoned:    min(descriptors/16, maxAbandoned),
	}
}

func proxyClientLimits(connections int) limits {
	return limits{
		total:        connections,
		perAddress:   connections,
		maxUntrusted: connections, // all may be idle at once, which counts as untrusted; see TrackRequests
	}
}

func proxyMetricsLimits(connections int) limits {
	return limits{
		total:        connections,
		perAddress:   threeQuartersOf(connections),
		maxUntrusted: connections,
		cpu:          2 * otherCPU, // 1/16 of all processors
	}
}

// TrackRequests lets a full pool close idle connections to admit new ones, but not those with a request in progress.
// Use it as the ConnState of an [http.Server].
//
// A pool may close, or "evict", its untrusted connections. At a node, a connection is untrusted until its caller has
// authenticated. A proxy authenticates nobody, so TrackRequests uses the connection's activity instead.
func TrackRequests(conn net.Conn, state http.ConnState) {
	c := Of(conn)
	if c == nil {
		return
	}
	switch state {
	case http.StateActive:
		c.protect() // from eviction
	case http.StateIdle:
		c.AllowEviction()
	}
}

// AllowEviction lets the pool evict c until its next request. c may be nil.
func (c *Conn) AllowEviction() {
	if c == nil {
		return
	}
	p := c.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	if c.state == protected {
		p.setStateLocked(c, evictable)
	}
}

// TCP returns the TCP connection that conn is or wraps, or nil. As with [Of], a wrapper needs a NetConn method.
func TCP(conn net.Conn) *net.TCPConn {
	switch c := conn.(type) {
	case *net.TCPConn:
		return c
	case *Conn:
		return TCP(c.Conn)
	case interface{ NetConn() net.Conn }:
		return TCP(c.NetConn())
	default:
		return nil
	}
}

// CloseWrite is [net.TCPConn.CloseWrite].
func (c *Conn) CloseWrite() error {
	if tcp := TCP(c); tcp != nil {
		return tcp.CloseWrite()
	}
	return errors.ErrUnsupported
}

// SetLinger is [net.TCPConn.SetLinger].
func (c *Conn) SetLinger(seconds int) error {
	if tcp := TCP(c); tcp != nil {
		return tcp.SetLinger(seconds)
	}
	return errors.ErrUnsupported
}
