package node

import (
	"context"
	"net"
	"os"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"

	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/prometheus/client_golang/prometheus/collectors"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/consensus/storage"
	"github.com/leasenode/leasenode/internal/server/watch"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/raftnet"
)

// Deps are what a node stands on. A simulation or a chaos harness replaces some of
// them; those that [SystemDeps] sets are required.
type Deps struct {
	Clock lease.Clock
	// TestClock makes the cluster clock stand still until [Node.AdvanceClock], for tests of
	// programs that use leases. No flag and no variable of a node in production sets it, and with
	// it a node uses addresses of the loopback interface only.
	TestClock bool
	Logger    hclog.Logger
	// DroppedLogLines returns how many lines Logger has lost; nil if it loses none.
	DroppedLogLines func() uint64
	// Reload makes the node read its certificates and its policy again. It may be nil.
	Reload <-chan os.Signal
	// Descriptors is how many file descriptors the node may use; 0 for no limit.
	Descriptors int
	// Listen opens a listener on host:port.
	Listen func(addr string) (net.Listener, error)
	// Dial connects to a peer at host:port.
	Dial func(ctx context.Context, addr string) (net.Conn, error)
	// OpenStores opens the log, the vote and the snapshots.
	OpenStores func(storage.Config) (*storage.Stores, error)
	// FreeSpace returns the free bytes on the disk of dir; nil for what the system says.
	FreeSpace func(dir string) (uint64, error)
	// Exit ends the process, at once and without touching a disk: a store has failed or
	// hangs, and nothing may be acknowledged any more. See [ExitCode].
	Exit func(error)
	// NewTransport returns what carries raft's messages over the peer port.
	NewTransport func(port *peer.Port, logger hclog.Logger) raftnet.Transport
	Tuning       raftnet.Tuning
	// MonitorInterval is how often the node compares its applied index and its digests with the
	// voters'; 0 for one second. Five intervals without progress make a node that is behind stalled.
	MonitorInterval time.Duration
	// Wrap, if set, returns what the servers, the health and the digest check of this node get in
	// place of its part in the consensus and its state, once it has both, to make them lie.
	// What it returns has to be safe for concurrent use, and is not closed.
	Wrap func(api.Consensus, api.State) (api.Consensus, api.State)
	// EntryVersion is the highest version of log entries that the node supports; 0 for that
	// of this program. With a higher one it plays a later program.
	EntryVersion uint64
	// EventLog bounds the events that a node keeps for watchers; zero for the defaults.
	EventLog eventlog.Limits
	// StateLimits and Yield are Limits and Yield of [fsm.Config].
	StateLimits fsm.Limits
	Yield       func()
	// APILimits and Watch are Limits and Watch of [api.Node].
	APILimits api.Limits
	Watch     watch.Options
	// Registry takes the node's metrics, and is what its HTTP address serves.
	Registry *prometheus.Registry
}

// SystemDeps returns the parts of a node in production: this machine's clock,
// network and disk.
func SystemDeps(logger hclog.Logger) Deps {
	var dialer net.Dialer
	registry := prometheus.NewRegistry()
	registry.MustRegister(collectors.NewGoCollector(), collectors.NewProcessCollector(collectors.ProcessCollectorOpts{}))
	return Deps{
		Clock:        lease.NewSystemClock(),
		Logger:       logger,
		Descriptors:  descriptorLimit(),
		Listen:       func(addr string) (net.Listener, error) { return net.Listen("tcp", addr) },
		Dial:         func(ctx context.Context, addr string) (net.Conn, error) { return dialer.DialContext(ctx, "tcp", addr) },
		OpenStores:   storage.Open,
		Exit:         exit,
		NewTransport: func(port *peer.Port, logger hclog.Logger) raftnet.Transport { return peer.NewTransport(port, logger) },
		Tuning:       raftnet.DefaultTuning(),
		Registry:     registry,
	}
}
