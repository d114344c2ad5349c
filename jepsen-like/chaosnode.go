package main

import (
	"context"
	"errors"
	"flag"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/go-hclog"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/chaos/faultydisk"
	"github.com/leasenode/leasenode/jepsen-like/internal/control"
	"github.com/leasenode/leasenode/jepsen-like/internal/driftclock"
	"github.com/leasenode/leasenode/jepsen-like/internal/faulty"
	"github.com/leasenode/leasenode/node"
	"github.com/leasenode/leasenode/raftnet"
)

// nodeOptions holds the flags of a chaosnode.
type nodeOptions struct {
	config     node.Config
	logLevel   string
	broken     string
	controlled bool
}

func parseNodeOptions(args []string, out io.Writer) (nodeOptions, error) {
	var o nodeOptions
	var cluster, dial string
	flags := flag.NewFlagSet("chaosnode", flag.ContinueOnError)
	flags.SetOutput(out)
	flags.StringVar(&o.config.ID, "id", "", "node ID")
	flags.StringVar(&o.config.DataDir, "data-dir", "", "data directory")
	flags.StringVar(&o.config.PeerAddr, "peer-addr", "", "address advertised to peers")
	flags.StringVar(&o.config.APIAddr, "api-addr", "", "address advertised to clients")
	flags.StringVar(&o.config.PeerListen, "peer-listen", "", "address to listen on for peers, if not --peer-addr")
	flags.StringVar(&o.config.APIListen, "api-listen", "", "address to listen on for clients, if not --api-addr")
	flags.StringVar(&cluster, "cluster", "", "initial members: n1=host:port,n2=host:port,n3=host:port")
	flags.StringVar(&dial, "dial", "", "peer address overrides: n2=host:port,...")
	flags.StringVar(&o.logLevel, "log-level", "info", "log level")
	flags.StringVar(&o.broken, "broken", "", "bug to inject")
	flags.BoolVar(&o.controlled, "control", false, "read commands from standard input, and exit when it closes")
	if err := flags.Parse(args); err != nil {
		return nodeOptions{}, err
	}

	var err, dialErr error
	o.config.Cluster, err = node.ParsePeers(cluster)
	if dial != "" {
		o.config.Dial, dialErr = node.ParsePeers(dial)
	}
	return o, errors.Join(err, dialErr)
}

// runChaosnode is like "leasenode serve", but lets the harness inject clock faults, disk faults and
// bugs. It serves until ctx is done or the node fails, and returns the exit code.
func runChaosnode(ctx context.Context, env environment) int {
	o, err := parseNodeOptions(env.args, env.stderr)
	if err != nil {
		fmt.Fprintf(env.stderr, "chaosnode: %v\n", err)
		return exitUsage
	}
	logger := hclog.New(&hclog.LoggerOptions{
		Name:   o.config.ID,
		Level:  hclog.LevelFromString(o.logLevel),
		Output: env.stderr,
	})

	// Wrap the node's clock and disk, so that they can be made to misbehave.
	deps := node.SystemDeps(logger)
	clock := driftclock.New(deps.Clock)
	drive := faultydisk.New()
	deps.Clock = clock
	deps.OpenStores = drive.Open
	tune(&deps.Tuning)
	if o.broken != "" {
		if err := faulty.Break(&deps, o.broken); err != nil {
			fmt.Fprintf(env.stderr, "chaosnode: %v\n", err)
			return exitUsage
		}
	}

	// The harness sends commands for the clock and the disk on standard input, and reads replies and events
	// from standard output. The node stops when the input closes.
	if o.controlled {
		// The write fails only if the harness has exited.
		drive.OnEvent = func(e faults.Event) { _ = control.WriteEvent(env.stdout, e) }
		var stop context.CancelFunc
		ctx, stop = context.WithCancel(ctx)
		// Not joined: the read cannot be canceled.
		go func() {
			defer stop()
			if err := control.Serve(env.stdin, env.stdout, clock, drive); err != nil {
				fmt.Fprintf(env.stderr, "chaosnode: %v\n", err)
			}
		}()
	}

	if err := serve(ctx, o.config, deps); err != nil {
		fmt.Fprintf(env.stderr, "chaosnode: node %s: %v\n", o.config.ID, err)
		return node.ExitCode(err)
	}
	return 0
}

// tune lowers the snapshot thresholds, so that a node takes a snapshot every second or two and
// receives one after a few seconds of downtime.
func tune(t *raftnet.Tuning) {
	t.SnapshotBytes = 96 << 10 // how much log triggers a snapshot
	t.TrailingBytes = 12 << 10 // how much log remains after one
	t.LogRatio = 0             // do not raise these two as the state grows
	t.SnapshotInterval = 500 * time.Millisecond
}

// serve runs a node until it fails or ctx is done. Being stopped during startup is not an error.
func serve(ctx context.Context, config node.Config, deps node.Deps) error {
	n, err := node.Open(ctx, config, deps)
	if err != nil {
		if ctx.Err() != nil {
			return nil
		}
		return err
	}
	deps.Logger.Info("serving", "clients", config.APIAddr, "peers", config.PeerAddr)
	select {
	case <-n.Done():
		return errors.Join(n.Err(), n.Close())
	case <-ctx.Done():
		return n.Close()
	}
}
