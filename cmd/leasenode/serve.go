package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/app/node"
	"github.com/leasenode/leasenode/internal/base/parentpipe"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// pidFile is the file in the data directory with the process id, while the node serves.
const pidFile = "node.pid"

// serveOptions are the flags of serve, some of them not parsed yet.
type serveOptions struct {
	config        node.Config
	cluster, dial string
	join          []string
	logLevel      *choice
	logFormat     *choice
	logStore      *choice
	peerTLSMode   *choice
}

func newServeOptions() *serveOptions {
	return &serveOptions{logLevel: newLogLevel(), logFormat: newChoice("text", "json"), logStore: newLogStore(), peerTLSMode: newChoice(string(node.PeerTLSRequire), string(node.PeerTLSAllow))}
}

// newLogStore returns the value of --log-store. Empty keeps what the directory has.
func newLogStore() *choice {
	store := newChoice(string(storage.LogBolt), string(storage.LogWAL))
	store.value = ""
	return store
}

func newLogLevel() *choice {
	level := newChoice("trace", "debug", "info", "warn", "error")
	level.value = "info"
	return level
}

func (a *app) serveCommand() *cobra.Command {
	options := newServeOptions()
	cmd := &cobra.Command{
		Use:   "serve",
		Short: "Run one node of a cluster",
		Long: `Run one node of a cluster in the foreground until it gets SIGTERM or SIGINT. It then
transfers leadership to another node and stops; a second signal stops it at once.
SIGHUP reloads the certificates and the policy.

Start all nodes with the same --cluster, a list of all nodes including this one, and
the same --max-keys. Then create the cluster, once, with "leasenode init": a node never
does that itself, and is not ready until then.

--data-dir holds the identity and the log of the node: if it is lost, the node waits
until "leasenode member replace" lets it in again.

To add a node to a cluster that exists, start it with --join in place of --cluster, and
add it with "leasenode member add".

With --tls-cert, --tls-key and --tls-ca only clients that show a certificate are served, and
with --peer-tls-cert and the like only peers. "leasenode cert" makes certificates.

Peers and clients use --peer-addr and --api-addr to reach the node. To listen on other
addresses, set --peer-listen and --api-listen.`,
		Example: `  leasenode serve --id n1 --data-dir /var/lib/leasenode \
    --peer-addr 10.0.0.1:7101 --api-addr 10.0.0.1:7201 \
    --cluster n1=10.0.0.1:7101,n2=10.0.0.2:7101,n3=10.0.0.3:7101`,
		Args: noArguments,
	}
	options.define(cmd)
	cmd.RunE = a.serveAction(cmd, options, func(ctx context.Context, config node.Config, parts node.Deps) error {
		return serve(ctx, config, parts, func(*node.Node) {})
	})
	return cmd
}

// serveAction returns a RunE that calls run with the configuration of a node and its parts.
func (a *app) serveAction(cmd *cobra.Command, options *serveOptions, run func(context.Context, node.Config, node.Deps) error) func(*cobra.Command, []string) error {
	return a.action(func(ctx context.Context, _ []string) error {
		options.config.TLS, options.config.Version = a.tls, release
		config, err := options.parse()
		if err != nil {
			return err
		}
		ctx, end, err := withParent(ctx, a.env)
		if err != nil {
			return err
		}
		defer end()
		parts := a.nodeParts(options)
		reload := make(chan os.Signal, 1)
		signal.Notify(reload, syscall.SIGHUP)
		defer signal.Stop(reload)
		parts.Reload = reload
		if !cmd.Flags().Changed("calls-mib") {
			config.CallsMiB = 0
		}
		if limit := memoryLimit(memlimit.FromCgroup, parts.Logger); limit > 0 {
			fitMemory(a.env, &config, limit, parts.Logger)
		}
		return run(ctx, config, parts)
	})
}

func (o *serveOptions) define(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&o.config.ID, "id", "", "permanent name of this node: a-z, 0-9 and -")
	flags.StringVar(&o.config.DataDir, "data-dir", "", "data directory of this node only")
	flags.StringVar(&o.config.PeerAddr, "peer-addr", "", "address at which peers reach this node, host:port")
	flags.StringVar(&o.config.APIAddr, "api-addr", "", "address at which clients reach this node, host:port")
	flags.StringVar(&o.config.PeerListen, "peer-listen", "", "address to listen on for peers, if not --peer-addr")
	flags.StringVar(&o.config.APIListen, "api-listen", "", "address to listen on for clients, if not --api-addr")
	flags.StringVar(&o.cluster, "cluster", "", "names and peer addresses of all nodes: n1=host:port,n2=host:port,n3=host:port")
	flags.StringSliceVar(&o.join, "join", nil, "in place of --cluster: peer addresses of members of the cluster to join, host:port,host:port")
	flags.StringVar(&o.dial, "dial", "", "addresses at which this node dials peers, if not where they say that they are: n2=host:port")
	flags.StringVar(&o.config.HTTPAddr, "http-addr", "", "address to serve metrics, health and profiles on, host:port; empty for none")
	flags.StringVar(&o.config.WebAddr, "web-addr", "", "address to serve the HTTP interface for clients on, host:port; empty for none")
	flags.StringSliceVar(&o.config.WebOrigins, "web-origin", nil, "origins whose pages may call the HTTP interface in a browser: https://leases.example.org")
	flags.StringSliceVar(&o.config.AllowedHosts, "allowed-hosts", nil, "host names that --web-addr and --http-addr accept without TLS, besides IP addresses, localhost and the hosts of this node's addresses")
	flags.StringVar(&o.config.OTLPEndpoint, "otlp-endpoint", "", otlpEndpointUsage)
	flags.Uint64Var(&o.config.MaxKeys, "max-keys", node.DefaultMaxKeys(), "maximum number of keys when the cluster is initialized, the same at all nodes; later: leasenode settings")
	flags.Var(o.logStore, "log-store", "how to keep the log: bolt, or wal, which is faster; fixed by the first start: a log of the other kind is refused; if empty as it is, and bolt at first")
	flags.Uint64Var(&o.config.SnapshotMiB, "snapshot-mib", node.DefaultLogMiB, "MiB of log entries after which to take a snapshot; a restart reads up to as much again, into memory")
	flags.Uint64Var(&o.config.LogTailMiB, "log-tail-mib", node.DefaultLogMiB, "MiB of log entries to keep after a snapshot, for lagging followers")
	flags.Uint64Var(&o.config.CallsMiB, "calls-mib", node.DefaultCallsMiB, "MiB of memory for calls in progress, a quarter of it for renewals and releases; unless set, at most half of the memory limit of the cgroup")
	flags.Uint64Var(&o.config.ClientConnections, "client-connections", node.DefaultClientConnections, "maximum number of connections of clients with the same IP address: raise it if a router or a load balancer hides their addresses")
	flags.DurationVar(&o.config.ElectionTimeout, "election-timeout", node.DefaultElectionTimeout, "Raft's election timeout, 1s to 1m, which scales the request and handshake timeouts between nodes; a silent leader is replaced after 6% of it at the earliest. Raise it on all nodes if round trips or log writes take seconds")
	flags.Uint64Var(&o.config.HoldVersion, "hold-version", 0, "highest version of log entries that the cluster may write while this node is a member, so that you can go back to an earlier program; 0 for no limit")
	flags.StringVar(&o.config.PeerTLS.Cert, "peer-tls-cert", "", "certificate to show to peers, PEM, which names this node; with --peer-tls-key and --peer-tls-ca")
	flags.StringVar(&o.config.PeerTLS.Key, "peer-tls-key", "", "key of --peer-tls-cert, PEM")
	flags.StringVar(&o.config.PeerTLS.CA, "peer-tls-ca", "", "certificates of the CAs that sign those of peers, PEM")
	flags.StringVar(&o.config.Policy, "policy", "", "file that says what each client may do; without it, whoever has a certificate may do everything")
	flags.Var(o.peerTLSMode, "peer-tls-mode", "what to do with peers without TLS: require refuses them, allow is for the time in which nodes get their certificates")
	flags.Var(o.logLevel, "log-level", "how much to log: trace, debug, info, warn or error")
	flags.Var(o.logFormat, "log-format", "how to log, on standard error: text or json")
	required(cmd, "id", "data-dir", "peer-addr", "api-addr")
}

func (o *serveOptions) parse() (node.Config, error) {
	var err error
	if o.cluster != "" {
		if o.config.Cluster, err = node.ParsePeers(o.cluster); err != nil {
			return node.Config{}, usagef("cluster: %w", err)
		}
	}
	o.config.Join, o.config.PeerTLSMode = o.join, node.PeerTLSMode(o.peerTLSMode.value)
	if o.dial != "" {
		if o.config.Dial, err = node.ParsePeers(o.dial); err != nil {
			return node.Config{}, usagef("dial: %w", err)
		}
	}
	o.config.LogStore = storage.LogKind(o.logStore.value)
	if err := o.config.Validate(); err != nil {
		return node.Config{}, &usageError{err}
	}
	return o.config, nil
}

// nodeParts returns the parts of a node that never waits for standard error.
func (a *app) nodeParts(o *serveOptions) node.Deps {
	direct := o.logger(a.stderr)
	a.queueDiagnostics(func(dropped int) {
		direct.Error("dropped log lines because standard error is too slow", "dropped", dropped)
	})
	parts := node.SystemDeps(o.logger(a.diagnostics))
	parts.DroppedLogLines = a.diagnostics.Dropped
	exit := parts.Exit
	parts.Exit = func(err error) {
		a.flushDiagnostics()
		exit(err)
	}
	return parts
}

func (o *serveOptions) logger(w io.Writer) hclog.Logger {
	return hclog.New(&hclog.LoggerOptions{
		Name:       o.config.ID,
		Level:      hclog.LevelFromString(o.logLevel.value),
		Output:     w,
		JSONFormat: o.logFormat.value == "json",
		Exclude:    excludeRepeats(),
	})
}

// serve runs a node until ctx ends, which is not an error, or until the node fails. It calls opened
// when the node takes part in its cluster.
func serve(ctx context.Context, config node.Config, parts node.Deps, opened func(*node.Node)) error {
	logger := parts.Logger
	n, err := node.Open(ctx, config, parts)
	if err != nil && ctx.Err() != nil {
		logger.Info("stopped before it served", "why", context.Cause(ctx), "error", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("start node %s: %w", config.ID, err)
	}
	pid := filepath.Join(config.DataDir, pidFile)
	if err := os.WriteFile(pid, []byte(strconv.Itoa(os.Getpid())+"\n"), 0o644); err != nil {
		return errors.Join(fmt.Errorf("write the process id: %w", err), n.Close())
	}
	opened(n)
	logger.Info("serving", "clients", config.APIAddr, "peers", config.PeerAddr, "data", config.DataDir, "pid", os.Getpid())
	select {
	case <-n.Done():
		return fmt.Errorf("node %s failed: %w", config.ID, errors.Join(n.Err(), n.Close()))
	case <-ctx.Done():
	}
	logger.Info("stopping", "why", context.Cause(ctx))
	if err := errors.Join(n.Close(), os.Remove(pid)); err != nil {
		return fmt.Errorf("stop node %s: %w", config.ID, err)
	}
	logger.Info("stopped")
	return nil
}

// withParent returns a context that ends with ctx, or when the process that started this
// one has ended, if that process has attached a [parentpipe.Pipe]. Call the returned
// function in the end.
func withParent(ctx context.Context, env []string) (context.Context, func(), error) {
	value, ok := lookup(env, parentpipe.Env)
	if !ok {
		return ctx, func() {}, nil
	}
	fd, err := strconv.ParseUint(strings.TrimSpace(value), 10, 16)
	if err != nil {
		return nil, nil, usagef("the environment variable %s=%s is for internal use: %w", parentpipe.Env, value, err)
	}
	return parentpipe.Watch(ctx, uintptr(fd))
}
