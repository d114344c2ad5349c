package connlimit

import (
	"cmp"
	"errors"
	"net"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
)

// This file divides a node's file descriptors and CPU time between its three ports. For example, of 1,024
// descriptors:
//
//	256  a quarter    reserved for files and outgoing connections
//	256  a quarter    the peer port, for the other nodes (the members of the cluster)
//	 64  a sixteenth  the metrics port
//	448  the rest     the API port, for clients
//
// A port with TLS also limits its untrusted connections, which are those that have not authenticated yet. They
// pay for their work from one of two CPU budgets: one for known addresses, from which a caller has
// authenticated before, and one for all other addresses.

const (
	// minDescriptors is the lowest limit whose reserves are enough for a cluster of nine nodes.
	minDescriptors = 1000
	// maxDescriptors represents no limit.
	maxDescriptors = 1 << 30
	// peerConnections limits the connections per IP address to the peer port. A peer needs about
	// 20, and all nodes may share one address.
	peerConnections = 500
	// maxUntrusted limits the untrusted connections of a port, and so their memory.
	maxUntrusted = 4096
	// maxSmallPool limits the connections of the peer port, and those of the metrics port.
	maxSmallPool = 4096
)

// These are the sizes of the CPU budgets, as shares of all processors. They add up to 15/32, so the node keeps more
// than half of its CPU time for its real work:
//
//	port     known addresses  other addresses
//	API      apiCPU           apiCPU
//	peer     memberCPU        otherCPU
//	metrics  otherCPU         otherCPU
const (
	apiCPU   = 1.0 / 8
	otherCPU = 1.0 / 32
	// memberCPU is larger than otherCPU because, on a slow node, the handshakes of members can time out and be retried.
	// If the failed attempts used up the budget, no member could connect, and no leader could be elected.
	memberCPU = 1.0 / 8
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
	// ClientTLS and PeerTLS say which ports authenticate. On the others, every caller is trusted.
	ClientTLS, PeerTLS bool
	Logger             hclog.Logger
	Registry           prometheus.Registerer
}

func (c Config) authenticates(port Port) bool {
	if port == Peer {
		return c.PeerTLS
	}
	return c.ClientTLS
}

// Limiter has a connection pool for each port of a node. It is safe for concurrent use.
type Limiter struct {
	pools map[Port]*Pool
}

// New returns a limiter, or an error if its metrics cannot be registered.
func New(cfg Config) (*Limiter, error) {
	descriptors := cmp.Or(cfg.Descriptors, maxDescriptors)
	reserved := descriptors / 4 // for files and outgoing connections
	peer := cfg.newPortPool(Peer, limits{
		total:      min(descriptors/4, maxSmallPool),
		perAddress: peerConnections,
		cpu:        otherCPU,
		knownCPU:   memberCPU,
	})
	metrics := cfg.newPortPool(Metrics, limits{
		total:      min(descriptors/16, maxSmallPool),
		perAddress: cfg.PerClient,
		cpu:        otherCPU,
		knownCPU:   otherCPU,
	})
	client := cfg.newPortPool(API, limits{
		total:      descriptors - reserved - peer.total - metrics.total,
		perAddress: cfg.PerClient,
		cpu:        apiCPU,
		knownCPU:   apiCPU,
	})

	cfg.Logger.Info("connection limits",
		"file_descriptors", descriptors,
		"client", client.total,
		"client_per_address", client.perAddress,
		"peer", peer.total,
		"metrics", metrics.total)

	if descriptors < minDescriptors {
		cfg.Logger.Warn("the file descriptor limit is too low: raise it (ulimit -Hn)",
			"limit", descriptors, "minimum", minDescriptors)
	}

	l := &Limiter{pools: map[Port]*Pool{API: client, Peer: peer, Metrics: metrics}}
	r := cfg.Registry
	return l, errors.Join(
		client.register(r, API, "client"),
		peer.register(r, Peer, "peer"),
		metrics.register(r, Metrics, "metrics"),
	)
}

// newPortPool returns the pool of a port. The limits on untrusted connections apply only if the port has TLS.
func (c Config) newPortPool(port Port, l limits) *Pool {
	l.perAddress = min(l.perAddress, threeQuartersOf(l.total))
	if c.authenticates(port) {
		l.maxUntrusted = maxUntrusted
	} else {
		l.cpu = unlimitedCPU
	}
	return newPool(l, c.Logger)
}

// Limit returns a listener that accepts from ln within the limits of port.
func (l *Limiter) Limit(port Port, ln net.Listener) net.Listener { return l.pools[port].Limit(ln) }

// ExpectMember makes addr a known address of the peer port. Call it when this node has dialed and authenticated
// a member there. A node that has restarted knows no addresses, so that member's incoming connections would
// otherwise share their budget with every stranger.
func (l *Limiter) ExpectMember(addr net.Addr) {
	if host, _, err := net.SplitHostPort(addr.String()); err == nil {
		l.pools[Peer].budgets.markKnown(networkOf(host))
	}
}

// register registers the metrics of p. The counter is labeled with port, and the gauges with pool. The two differ only
// for the API port, whose pool is called "client".
func (p *Pool) register(registry prometheus.Registerer, port Port, pool string) error {
	gauge := func(name, help string, value func() int) error {
		opts := prometheus.GaugeOpts{Name: name, Help: help, ConstLabels: prometheus.Labels{"pool": pool}}
		return registry.Register(prometheus.NewGaugeFunc(opts, func() float64 { return float64(value()) }))
	}

	rejected := prometheus.NewCounterFunc(prometheus.CounterOpts{
		Name: "leasenode_connections_rejected_total",
		Help: "Connections rejected or evicted by a per-address, per-identity or total limit, " +
			"by port (peer, api or metrics).",
		ConstLabels: prometheus.Labels{"port": string(port)},
	}, func() float64 { return float64(p.rejected.Load()) })

	return errors.Join(
		gauge("leasenode_connections", "Open incoming connections, by pool (client, peer or metrics).", p.open),
		gauge(
			"leasenode_max_connections",
			"Limit of incoming connections, derived from the file descriptor limit, by pool.",
			func() int { return p.total },
		),
		gauge(
			"leasenode_unauthenticated_waiting",
			"Handshakes, reads, writes and denials that are waiting for CPU time, by pool.",
			p.budgets.queued,
		),
		registry.Register(rejected),
	)
}
