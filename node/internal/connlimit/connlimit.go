// Package connlimit limits a node's incoming connections by port, IP address and identity. It
// divides the file descriptors of the process, so that a flood on one port leaves enough for the
// others, and for files and outgoing connections.
package connlimit

import (
	"cmp"
	"errors"
	"net"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
)

const (
	// minDescriptors is the lowest limit whose reserves are enough for a cluster of nine nodes.
	minDescriptors = 1000
	// maxDescriptors represents no limit.
	maxDescriptors = 1 << 30
	// peerConnections limits the connections per IP address to the peer port. A peer needs about
	// 20, and all nodes may share one address.
	peerConnections = 500
)

// Port names a port, as in flags and metrics.
type Port string

// The ports of a node.
const (
	API     Port = "api"
	Peer    Port = "peer"
	Metrics Port = "metrics"
)

// Config configures a [Limiter].
type Config struct {
	// Descriptors is how many file descriptors the node may use; 0 for no limit.
	Descriptors int
	// PerClient limits the connections per IP address to the API and metrics ports.
	PerClient int
	Logger    hclog.Logger
	Registry  prometheus.Registerer
}

// Limiter has a connection pool for each port. It is safe for concurrent use.
type Limiter struct {
	pools    map[Port]*pool
	rejected *prometheus.CounterVec
	logger   hclog.Logger
}

// New returns a limiter, or an error if its metrics cannot be registered.
func New(cfg Config) (*Limiter, error) {
	limit := cmp.Or(cfg.Descriptors, maxDescriptors)
	reserved := limit / 4
	peer := newPool(limits{total: min(limit/4, 4096), perAddress: peerConnections})
	metrics := newPool(limits{total: min(limit/16, 4096), perAddress: cfg.PerClient})
	client := newPool(limits{total: limit - reserved - peer.total - metrics.total, perAddress: cfg.PerClient})
	cfg.Logger.Info("connection limits", "file_descriptors", limit, "client", client.total, "client_per_address", client.perAddress, "peer", peer.total, "metrics", metrics.total)
	if limit < minDescriptors {
		cfg.Logger.Warn("the file descriptor limit is too low: raise it (ulimit -Hn)", "limit", limit, "minimum", minDescriptors)
	}
	l := &Limiter{pools: map[Port]*pool{API: client, Peer: peer, Metrics: metrics}, rejected: rejectedConnections(), logger: cfg.Logger}
	r := cfg.Registry
	return l, errors.Join(client.register(r, "client"), peer.register(r, "peer"), metrics.register(r, "metrics"), r.Register(l.rejected))
}

// Limit returns a listener that accepts from ln within the limits of port.
func (l *Limiter) Limit(port Port, ln net.Listener) net.Listener {
	return newListener(ln, l.pools[port], l.rejected.WithLabelValues(string(port)), l.logger)
}

// rejectedConnections returns the counter that all ports share.
func rejectedConnections() *prometheus.CounterVec {
	return prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "leasenode_connections_rejected_total",
		Help: "Connections rejected by a per-address, per-identity or total limit, by port (peer, api or metrics).",
	}, []string{"port"})
}
