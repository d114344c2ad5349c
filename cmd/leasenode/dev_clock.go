package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
	"github.com/leasenode/leasenode/internal/base/parentpipe"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node"
)

// With "leasenode dev --test-clock", the cluster clock moves only on request. This file has both ends of such a
// request: the command "dev advance", which sends it to the running dev process, and the hidden command that runs
// each node, to which dev passes it on.

func (a *app) devAdvanceCommand(plan *devcluster.Plan) *cobra.Command {
	var to int64
	cmd := &cobra.Command{
		Use:   "advance DURATION",
		Short: "Advance the test clock of the dev cluster",
		Long: `Advance the clock of the "leasenode dev --test-clock" cluster in --data-dir, and print the
new time in milliseconds. Leases that are due expire and pass to their next waiters. A
duration of 0 prints the current time. Elections and restarts do not move the clock.

If the outcome is unknown, retry with the --to value from the error message, so that the
clock does not advance twice. If commands run concurrently, the later target wins.`,
		Example: `  leasenode acquire orders/7 --owner worker-1 --ttl 1s
  leasenode dev advance 999ms
  leasenode dev advance 1ms`,
		Args: arguments{what: "DURATION", max: 1}.check,
	}

	cmd.Flags().Int64Var(&to, "to", 0, "absolute time in ms, instead of DURATION; ignored if in the past")

	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		hasDuration := len(args) == 1
		hasTo := cmd.Flags().Changed("to")
		if hasDuration == hasTo { // both, or neither
			return usagef("specify either a DURATION, such as 999ms, or --to")
		}
		now, err := a.moveClock(ctx, plan.Dir, args, to)
		if err != nil {
			return err
		}
		return a.show(clockJSON{now.Millis()}, func(w io.Writer) {
			fmt.Fprintf(w, "the cluster clock is at %d ms\n", now.Millis())
		})
	})
	return cmd
}

type clockJSON struct {
	NowMS int64 `json:"now_ms"`
}

// moveClock advances the clock by the duration in args or, if there is none, to the time toMS. It returns the new
// time.
func (a *app) moveClock(ctx context.Context, dir string, args []string, toMS int64) (lease.Instant, error) {
	timeout := a.timeoutOr(devcluster.AdvanceTimeout)
	if len(args) == 0 {
		return devcluster.AdvanceTo(ctx, dir, protocol.InstantFromMillis(toMS), timeout)
	}
	by, err := time.ParseDuration(args[0])
	if err != nil {
		return 0, usagef("invalid DURATION %q: must be a number with a unit, such as 999ms, 10s or 2h", args[0])
	}
	return devcluster.Advance(ctx, dir, by, timeout)
}

// devNodeCommand runs a node for "leasenode dev --test-clock". It is a separate command so that no
// flag or variable can enable a test clock in "leasenode serve".
func (a *app) devNodeCommand() *cobra.Command {
	options := newServeOptions()
	cmd := &cobra.Command{
		Use:    devcluster.NodeCommand,
		Hidden: true,
		Short:  `Run a node with a test clock (internal)`,
		Long: `Run a node whose clock is controlled over standard input. For internal use by
"leasenode dev --test-clock" of the same version.`,
		Example: `  leasenode dev --test-clock`,
		Args:    noArguments,
	}
	options.define(cmd)
	cmd.RunE = a.serveAction(cmd, options, a.serveWithTestClock)
	return cmd
}

// serveWithTestClock runs a node, and advances its clock as the parent requests on standard input.
func (a *app) serveWithTestClock(ctx context.Context, config node.Config, deps node.Deps) (err error) {
	// dev sets this variable for the nodes that it starts.
	if _, ok := lookupEnv(a.env, parentpipe.Env); !ok {
		return usagef(`only "leasenode dev --test-clock" runs this command`)
	}
	const stdinFD = 0
	in, err := parentpipe.Open(stdinFD)
	if err != nil {
		return fmt.Errorf("open the pipe to dev: %w", err)
	}

	// The deferred calls run in reverse: canceling ctx and closing the pipe end ServeClock, which is then awaited.
	var serving sync.WaitGroup
	defer serving.Wait()
	defer func() { err = errors.Join(err, in.Close()) }()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	deps.TestClock = true
	return serve(ctx, config, deps, func(n *node.Node) {
		serving.Go(func() {
			err := devcluster.ServeClock(ctx, in, a.stdout, n.AdvanceClock)
			if err != nil && ctx.Err() == nil {
				deps.Logger.Error("test clock control failed", "error", err)
			}
		})
	})
}
