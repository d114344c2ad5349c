package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"
	"os"
	"os/signal"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"

	"github.com/KimMachineGun/automemlimit/memlimit"
	"github.com/hashicorp/go-hclog"
	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/address"
	"github.com/leasenode/leasenode/internal/base/parentpipe"
	"github.com/leasenode/leasenode/node"
)

// This file turns the flags of "leasenode serve" into a node.Config, and runs package node with it. The hidden
// command dev-node, which runs a node with a test clock, shares the flags and serveAction.

// pidFile holds the process ID of a running node, in its data directory.
const pidFile = "node.pid"

// serveOptions holds the flags of serve. Most set a field of config directly, and parse converts the others.
type serveOptions struct {
	config        node.Config
	cluster, dial string
	join          []string
	logLevel      *choice
	logFormat     *choice
	peerTLSMode   *choice
}

func newServeOptions() *serveOptions {
	return &serveOptions{
		logLevel:    newLogLevel(),
		logFormat:   newChoice("text", "json"),
		peerTLSMode: newChoice(string(node.PeerTLSRequire), string(node.PeerTLSAllow)),
	}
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
		Short: "Run a cluster node",
		Long: `Run a cluster node in the foreground.

To create a cluster, start every node with the same --cluster and --max-keys, then run
"leasenode init" once. Nodes are not ready until then. To join an existing cluster, start
the node with --join or any --cluster that lists a member, then run "leasenode member
add". A node that has lost its --data-dir waits for "leasenode member replace".

--tls-cert, --tls-key and --tls-ca enable mutual TLS for clients, and the corresponding
peer flags enable it between nodes. "leasenode cert" generates certificates. Outside
loopback, each of the two ports needs TLS, or the node needs --allow-unauthenticated.

SIGTERM or SIGINT transfers leadership and shuts down gracefully; a second signal exits
immediately. SIGHUP reloads the certificates and the policy.`,
		Example: `  leasenode serve --id n1 --data-dir /var/lib/leasenode \
    --peer-addr 10.0.0.1:7101 --api-addr 10.0.0.1:7201 --allow-unauthenticated \
    --cluster n1=10.0.0.1:7101,n2=10.0.0.2:7101,n3=10.0.0.3:7101`,
		Args: noArguments,
	}

	options.define(cmd)

	cmd.RunE = a.serveAction(cmd, options, func(ctx context.Context, config node.Config, deps node.Deps) error {
		return serve(ctx, config, deps, func(*node.Node) {})
	})
	return cmd
}

// serveAction returns a RunE that calls run with a node's configuration and dependencies.
func (a *app) serveAction(
	cmd *cobra.Command,
	options *serveOptions,
	run func(context.Context, node.Config, node.Deps) error,
) func(*cobra.Command, []string) error {
	return a.action(func(ctx context.Context, _ []string) error {
		options.config.TLS = a.tls
		options.config.Version = buildVersion().forStatus()
		config, err := options.parse()
		if err != nil {
			return err
		}

		ctx, stopWatchingParent, err := withParent(ctx, a.env)
		if err != nil {
			return err
		}
		defer stopWatchingParent()
		deps := a.nodeDeps(options)
		reload := make(chan os.Signal, 1)
		signal.Notify(reload, syscall.SIGHUP)
		defer signal.Stop(reload)
		deps.Reload = reload
		// In a container with a memory limit, fitMemory derives the settings that the user has not chosen.
		if !cmd.Flags().Changed("calls-mib") {
			config.CallsMiB = 0 // means "not chosen"
		}
		if limit := memoryLimit(memlimit.FromCgroup, deps.Logger); limit > 0 {
			fitMemory(a.env, &config, limit, deps.Logger)
		}
		return run(ctx, config, deps)
	})
}

func (o *serveOptions) define(cmd *cobra.Command) {
	flags := cmd.Flags()
	flags.StringVar(&o.config.ID, "id", "", "permanent node ID: a-z, 0-9 and -")
	flags.StringVar(&o.config.DataDir, "data-dir", "", "path to the data directory")
	flags.StringVar(&o.config.PeerAddr, "peer-addr", "", "host:port to advertise to peers")
	flags.StringVar(&o.config.APIAddr, "api-addr", "",
		"host:port to advertise to clients, for gRPC, the HTTP API and the web UI")
	flags.StringVar(&o.config.PeerListen, "peer-listen", "", "listen address for peers (default: --peer-addr)")
	flags.StringVar(&o.config.APIListen, "api-listen", "", "listen address for clients (default: --api-addr)")

	flags.StringVar(&o.cluster, "cluster", "", "initial members, including this node: n1=host:port,n2=host:port,...")
	flags.Var(address.NewListFlag(&o.join), "join", "peer addresses of an existing cluster to join")
	flags.StringVar(&o.dial, "dial", "", "overrides for advertised peer addresses: n2=host:port,...")

	flags.StringVar(&o.config.MetricsAddr, "metrics-addr", "",
		"listen address for metrics, health and profiling; empty disables")
	flags.Var(address.NewListFlag(&o.config.WebOrigins), "web-origin", "CORS origins allowed to call the HTTP API")
	flags.Var(address.NewListFlag(&o.config.AllowedHosts), "allowed-hosts",
		"HTTP host names to accept without TLS, besides IP addresses, localhost and the node's own")
	flags.StringVar(&o.config.OTLPEndpoint, "otlp-endpoint", "", otlpEndpointUsage)

	flags.Uint64Var(&o.config.MaxKeys, "max-keys", node.DefaultMaxKeys(),
		"initial limit on the number of keys; must match on all nodes")
	flags.Uint64Var(&o.config.SnapshotMiB, "snapshot-mib", node.DefaultLogMiB,
		"MiB of log entries between snapshots; a restart can load as much into memory")
	flags.Uint64Var(&o.config.LogTailMiB, "log-tail-mib", node.DefaultLogMiB,
		"MiB of log entries to retain after a snapshot, for lagging followers")
	flags.Uint64Var(&o.config.CallsMiB, "calls-mib", node.DefaultCallsMiB,
		"MiB for in-flight requests, a quarter of it for renewals and releases; "+
			"the default is capped at half the cgroup limit")
	flags.Uint64Var(&o.config.ClientConnections, "client-connections", node.DefaultClientConnections,
		"connection limit per client IP address; raise it behind NAT or a load balancer")
	flags.DurationVar(&o.config.ElectionTimeout, "election-timeout", node.DefaultElectionTimeout,
		"Raft election timeout, 1s to 1m; also scales peer timeouts and failure detection; "+
			"raise it on all nodes for slow networks or disks")
	flags.IntVar(&o.config.Priority, "priority", 0,
		"preference for this node as the leader, 0 to 100; a leader hands over to a healthy voter with a higher one")
	flags.Uint64Var(&o.config.HoldVersion, "hold-version", 0,
		"cap the cluster's log entry version to allow a downgrade (default: no cap)")

	flags.StringVar(&o.config.PeerTLS.Cert, "peer-tls-cert", "",
		"path to the peer certificate (PEM), which must name this node")
	flags.StringVar(&o.config.PeerTLS.Key, "peer-tls-key", "", "path to the peer private key (PEM)")
	flags.StringVar(&o.config.PeerTLS.CA, "peer-tls-ca", "", "path to the peer CA bundle (PEM)")
	flags.StringVar(&o.config.Policy, "policy", "", "path to the access policy (default: clients have all permissions)")
	flags.Var(o.peerTLSMode, "peer-tls-mode", `"allow" also accepts plaintext peers, for migrating to TLS`)
	flags.BoolVar(&o.config.AllowUnauthenticated, "allow-unauthenticated", false,
		"serve clients or peers outside loopback without TLS; anyone who reaches the node can take any lease")

	flags.Var(o.logLevel, "log-level", "log level")
	flags.Var(o.logFormat, "log-format", "log format")
	markRequired(cmd, "id", "data-dir", "peer-addr", "api-addr")
}

// parse completes o.config from the remaining flags, and validates it.
func (o *serveOptions) parse() (node.Config, error) {
	var err error
	if o.cluster != "" {
		o.config.Cluster, err = node.ParsePeers(o.cluster)
		if err != nil {
			return node.Config{}, usagef("--cluster: %w", err)
		}
	}
	if host, port, err := address.Split(o.config.APIAddr); err == nil {
		o.config.APIAddr = net.JoinHostPort(host, port) // clients build URLs, where only IPv6 can have brackets
	}
	o.config.Join = o.join
	o.config.PeerTLSMode = node.PeerTLSMode(o.peerTLSMode.value)
	if o.dial != "" {
		o.config.Dial, err = node.ParsePeers(o.dial)
		if err != nil {
			return node.Config{}, usagef("--dial: %w", err)
		}
	}
	if err := o.config.Validate(); err != nil {
		return node.Config{}, &usageError{err}
	}
	return o.config, nil
}

// nodeDeps returns a node's dependencies. Its logger writes to the queue a.diagnostics, so that a stalled reader
// of standard error cannot block the node. Only the message that the queue has overflowed is written directly.
func (a *app) nodeDeps(o *serveOptions) node.Deps {
	direct := o.logger(a.stderr)
	a.queueDiagnostics(func(dropped int) {
		direct.Error("dropped log lines because standard error is too slow", "dropped", dropped)
	})
	deps := node.SystemDeps(o.logger(a.diagnostics))
	deps.DroppedLogLines = a.diagnostics.Dropped
	// A node calls Exit when its disk fails. Write the queued lines first, since they may say why.
	exit := deps.Exit
	deps.Exit = func(err error) {
		a.flushDiagnostics()
		exit(err)
	}
	return deps
}

func (o *serveOptions) logger(w io.Writer) hclog.Logger {
	return hclog.New(&hclog.LoggerOptions{
		Name:       o.config.ID,
		Level:      hclog.LevelFromString(o.logLevel.value),
		Output:     w,
		JSONFormat: o.logFormat.value == "json",
		Exclude:    rateLimitLogs(),
	})
}

// serve runs a node until it fails or ctx is done, which is not an error. It calls opened once the
// node is part of its cluster.
func serve(ctx context.Context, config node.Config, deps node.Deps, opened func(*node.Node)) error {
	logger := deps.Logger
	n, err := node.Open(ctx, config, deps)
	if err != nil && ctx.Err() != nil {
		logger.Info("stopped during startup", "reason", context.Cause(ctx), "error", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("start node %s: %w", config.ID, err)
	}

	pidPath := filepath.Join(config.DataDir, pidFile)
	if err := os.WriteFile(pidPath, []byte(strconv.Itoa(os.Getpid())+"\n"), 0o644); err != nil {
		return errors.Join(fmt.Errorf("write PID file: %w", err), n.Close())
	}
	opened(n)
	logger.Info("serving",
		"clients", config.APIAddr, "peers", config.PeerAddr, "data", config.DataDir, "pid", os.Getpid())
	select {
	case <-n.Done():
		failure := n.Err()
		closeErr := n.Close()
		return fmt.Errorf("node %s failed: %w", config.ID, errors.Join(failure, closeErr))
	case <-ctx.Done():
	}
	logger.Info("stopping", "reason", context.Cause(ctx))
	closeErr := n.Close()
	removeErr := os.Remove(pidPath)
	if err := errors.Join(closeErr, removeErr); err != nil {
		return fmt.Errorf("stop node %s: %w", config.ID, err)
	}
	logger.Info("stopped")
	return nil
}

// withParent returns a context that is canceled when the parent process exits. "leasenode dev" uses this so that
// its nodes do not outlive it: it passes them a pipe, which closes when it dies, and names the descriptor in an
// environment variable. Without that variable, withParent returns ctx. The caller must call the returned function.
func withParent(ctx context.Context, env []string) (context.Context, func(), error) {
	value, ok := lookupEnv(env, parentpipe.Env)
	if !ok {
		return ctx, func() {}, nil
	}
	fd, err := strconv.ParseUint(strings.TrimSpace(value), 10, 16)
	if err != nil {
		return nil, nil, usagef("the environment variable %s=%s is for internal use: %w", parentpipe.Env, value, err)
	}
	return parentpipe.Watch(ctx, uintptr(fd))
}
