package node

import (
	"context"
	"net"
	"os"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// Deps holds a node's injectable dependencies. Start from [SystemDeps]: the fields that it sets
// are required.
type Deps struct {
	Clock  lease.Clock
	Logger hclog.Logger
	// DroppedLogLines returns how many lines Logger has lost; nil if it loses none.
	DroppedLogLines func() uint64
	// Reload triggers a reload of the certificates and the policy. It may be nil.
	Reload <-chan os.Signal
	// Descriptors is how many file descriptors the node may use; 0 for no limit.
	Descriptors int
	// Listen opens a listener on host:port.
	Listen func(addr string) (net.Listener, error)
	// Dial connects to a peer at host:port. If nil, the node uses TCP, and remembers addresses in case DNS fails.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// Exit terminates the process immediately, without disk I/O. It is called when a store fails or
	// hangs, after which nothing may be acknowledged, and when an HTTP handler panics. See [ExitCode].
	Exit func(error)
	// Registry collects the metrics served at /metrics. Each start needs a new one.
	Registry *prometheus.Registry

	// The remaining fields are for leasenode's own tests and simulation.

	// TestClock pauses the cluster clock except for [Node.AdvanceClock], for testing applications.
	// It restricts the node to loopback addresses. No flag or environment variable of a production
	// node enables it.
	TestClock bool
	// DialService, if set, replaces TCP for the connections to JWT issuers and to the trace collector.
	DialService func(ctx context.Context, addr string) (net.Conn, error)
	// Yield, if set, replaces that of [raftnet.Config].
	Yield func()
	// OpenStores opens the log, the vote and the snapshots.
	OpenStores func(storage.Config) (*storage.Stores, error)
	// FreeSpace returns the free bytes on the disk of dir. If nil, the operating system is queried.
	FreeSpace func(dir string) (uint64, error)
	// NewTransport returns the raft transport for the peer port.
	NewTransport func(port *peer.Port, logger hclog.Logger) raftnet.Transport
	Tuning       raftnet.Tuning
	// MonitorInterval is how often the node compares its applied index and its digests with those of the voters; 0
	// for one second. A node that is behind, and applies nothing for five intervals, reports that it is not ready.
	MonitorInterval time.Duration
	// Wrap, if set, lets a test inject faults. It is called once raft has started. The API servers, the health
	// check and the digest check then use its results in place of raft and the state machine. They must be safe
	// for concurrent use, and are not closed.
	Wrap func(api.Consensus, api.State) (api.Consensus, api.State)
	// EntryVersion is the highest supported log entry version; 0 means [fsm.EntryVersion]. Tests
	// set a higher one to simulate a newer binary.
	EntryVersion uint64
	// EventLog limits the events retained for watchers. Zero fields take their defaults.
	EventLog eventlog.Limits
	// StateLimits are the Limits of [fsm.Config].
	StateLimits fsm.Limits
	// APILimits and Watch are Limits and Watch of [api.Config].
	APILimits api.Limits
	Watch     api.WatchOptions
}

// SystemDeps returns the production dependencies: the system clock, network and disk.
func SystemDeps(logger hclog.Logger) Deps {
	registry := prometheus.NewRegistry()
	registry.MustRegister(
		collectors.NewGoCollector(),
		collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}),
	)
	return Deps{
		Clock:       lease.NewSystemClock(),
		Logger:      logger,
		Descriptors: connlimit.Descriptors(),
		Listen:      func(addr string) (net.Listener, error) { return net.Listen("tcp", addr) },
		OpenStores:  storage.Open,
		Exit:        exit,
		NewTransport: func(port *peer.Port, logger hclog.Logger) raftnet.Transport {
			return peer.NewTransport(port, logger)
		},
		Tuning:   raftnet.DefaultTuning(),
		Registry: registry,
	}
}
