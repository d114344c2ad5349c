package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/signal"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/base/logqueue"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/node"
)

// This file has the flags and the output of "leasenode dev", whose nodes package devcluster runs. The subcommands
// are run from another terminal. They find the running "leasenode dev" through --data-dir, and send it a request.

// devStartTimeout is how long the nodes may take to become healthy, unless --timeout is
// given.
const devStartTimeout = time.Minute

func (a *app) devCommand() *cobra.Command {
	var plan devcluster.Plan
	logLevel := newLogLevel()
	cmd := &cobra.Command{
		Use:   "dev",
		Short: "Run a local development cluster",
		Long: `Run a local cluster with one process per node. Data and logs are stored in --data-dir,
and survive restarts. Press Ctrl-C to stop.

Nodes listen on 127.0.0.1, on consecutive ports from --api-port and
--peer-port. They must become healthy within a minute, or --timeout if set. A node that
exits stays down until you run "leasenode dev restart", so you can experiment with
failures.

With --test-clock, time passes only when you run "leasenode dev advance", so tests can
expire leases without waiting.`,
		Example: `  leasenode dev
  leasenode dev --nodes 5 --data-dir /tmp/five --api-port 8201 --peer-port 8101
  kill -9 $(cat leasenode-data/n2/node.pid); leasenode status
  leasenode dev restart n2
  leasenode dev --api-port 0 --data-dir /tmp/test -o json
  leasenode dev --test-clock`,
		Args: onlyCommands,
	}

	cmd.PersistentFlags().StringVar(&plan.Dir, "data-dir", "leasenode-data", "cluster data directory")
	flags := cmd.Flags()
	flags.IntVar(&plan.Nodes, "nodes", 3, "number of nodes: 1, 3, 5, 7 or 9")
	flags.IntVar(&plan.APIPort, "api-port", 7201, "first client port; 0 picks free ports, including unset peer ports")
	flags.IntVar(&plan.PeerPort, "peer-port", 7101, "first peer port; 0 picks free ports and reuses them on restart")
	flags.IntVar(&plan.MetricsPort, "metrics-port", 0, "first metrics, health and profiling port (default: disabled)")
	flags.StringVar(&plan.OTLPEndpoint, "otlp-endpoint", "", otlpEndpointUsage)
	flags.Uint64Var(&plan.MaxKeys, "max-keys", node.DefaultMaxKeys(), "initial limit on the number of keys")
	flags.BoolVar(&plan.TLS, "tls", false, "enable mutual TLS, with certificates generated in DATA-DIR/certs")
	flags.BoolVar(&plan.TestClock, "test-clock", false, `pause the cluster clock; move it with "dev advance"`)
	flags.Var(logLevel, "log-level", "node log level")

	cmd.RunE = a.action(func(ctx context.Context, _ []string) error {
		plan.LogLevel = logLevel.value
		if plan.APIPort == 0 && !flags.Changed("peer-port") {
			plan.PeerPort = 0
		}
		if err := node.ValidateCollector(plan.OTLPEndpoint); err != nil {
			return usagef("--otlp-endpoint: %w", err)
		}
		return a.dev(ctx, plan)
	})
	cmd.AddCommand(a.devRestartCommand(&plan), a.devAddCommand(&plan), a.devAdvanceCommand(&plan))
	return cmd
}

// otlpEndpointUsage describes --otlp-endpoint.
const otlpEndpointUsage = "OTLP/gRPC trace collector, such as http://host:4317"

// dev runs a cluster until ctx ends or its terminal hangs up.
func (a *app) dev(ctx context.Context, plan devcluster.Plan) error {
	// Write standard error and standard output through queues, so that dev keeps working if nobody reads them.
	a.queueDiagnostics(a.printDropped)
	originalStdout := a.stdout
	queuedStdout := logqueue.NewWriter(originalStdout, a.printDropped)
	defer func() {
		queuedStdout.Flush()
		a.stdout = originalStdout
	}()
	a.stdout = queuedStdout
	// Stop when the terminal closes, unless dev was started with nohup, which ignores SIGHUP.
	if !signal.Ignored(syscall.SIGHUP) {
		var stop func()
		ctx, stop = signal.NotifyContext(ctx, syscall.SIGHUP)
		defer stop()
	}
	if plan.TLS {
		a.tls = plan.ClientTLS()
	}

	err := devcluster.Run(ctx, devcluster.Config{
		Plan:         plan,
		StartTimeout: a.timeoutOr(devStartTimeout),
		Env:          a.env,
		Dial:         func(endpoints []string) (devcluster.Client, error) { return a.connect(endpoints) },
		OnReady:      func(ready devcluster.Ready) error { return a.printReady(plan, ready) },
		Print:        a.notice,
		CommandLine:  a.commandLine,
		RemovedCode:  node.ExitRemoved,
	})
	if _, bad := errors.AsType[*devcluster.PlanError](err); bad {
		return &usageError{err}
	}
	return err
}

type devJSON struct {
	Leader    string        `json:"leader"`
	Endpoints []string      `json:"endpoints"`
	Nodes     []devNodeJSON `json:"nodes"`
}

type devNodeJSON struct {
	ID       string `json:"id"`
	APIAddr  string `json:"api_addr"`
	PeerAddr string `json:"peer_addr"`
	PID      int    `json:"pid"`
	Log      string `json:"log"`
	// MetricsAddr is omitted if disabled.
	MetricsAddr string `json:"metrics_addr,omitempty"`
}

// printReady prints the nodes and next steps once the cluster is ready.
func (a *app) printReady(plan devcluster.Plan, ready devcluster.Ready) error {
	result := devJSON{Leader: ready.Leader, Nodes: []devNodeJSON{}}
	head := []string{"  NODE", "ROLE", "CLIENT ADDRESS"}
	if plan.MetricsPort != 0 {
		head = append(head, "METRICS ADDRESS")
	}

	rows := [][]string{append(head, "PID", "LOG")}
	for _, n := range ready.Nodes {
		result.Endpoints = append(result.Endpoints, n.APIAddr)
		result.Nodes = append(result.Nodes, devNodeJSON{
			ID:          n.ID,
			APIAddr:     n.APIAddr,
			PeerAddr:    n.PeerAddr,
			PID:         n.PID,
			Log:         n.Log,
			MetricsAddr: n.MetricsAddr,
		})
		row := []string{"  " + n.ID, n.Role, n.APIAddr}
		if n.MetricsAddr != "" {
			row = append(row, n.MetricsAddr)
		}
		rows = append(rows, append(row, strconv.Itoa(n.PID), n.Log))
	}

	return a.show(result, func(w io.Writer) {
		fmt.Fprintf(w, "The cluster is running, and %s is the leader.\n\n", ready.Leader)
		if plan.TestClock {
			fmt.Fprintf(w, "The test clock is paused. Leases expire only when you advance it:\n  %s\n\n",
				a.commandLine("dev", "advance", "10s", "--data-dir", plan.Dir))
		}
		writeColumns(w, rows)
		a.printNextSteps(w, plan, result.Endpoints)
	})
}

// printNextSteps prints how to use and stop the cluster at endpoints.
func (a *app) printNextSteps(w io.Writer, plan devcluster.Plan, endpoints []string) {
	if len(endpoints) > 0 {
		scheme := "http"
		if plan.TLS {
			scheme = "https"
		}
		fmt.Fprintf(w, "\nWeb UI: %s://%s\n", scheme, endpoints[0])
	}

	fmt.Fprintf(w, "\nIn another terminal, try:\n")
	if plan.TLS {
		fmt.Fprintf(w, "  export LEASENODE_TLS_CERT=%s LEASENODE_TLS_KEY=%s LEASENODE_TLS_CA=%s\n",
			quote.ShellWord(a.tls.Cert), quote.ShellWord(a.tls.Key), quote.ShellWord(a.tls.CA))
	}
	for _, words := range firstCommands(endpoints) {
		fmt.Fprintf(w, "  %s\n", a.commandLine(words...))
	}
	fmt.Fprintf(w, "\nCtrl-C stops the cluster. Its data is stored in %s.\n", plan.Dir)
}

// firstCommands returns three commands to try on a new cluster.
func firstCommands(endpoints []string) [][]string {
	commands := [][]string{
		{"acquire", "orders/7", "--owner", "worker-1", "--ttl", "1m"},
		{"list"},
		{"status"},
	}
	for i := range commands {
		commands[i] = withEndpoints(commands[i], endpoints)
	}
	return commands
}

// withEndpoints appends --endpoints to command, unless the default reaches the cluster.
func withEndpoints(command, endpoints []string) []string {
	if slices.Contains(endpoints, strings.Split(defaultEndpoints, ",")[0]) {
		return command
	}
	return append(command, "--endpoints", strings.Join(endpoints, ","))
}
