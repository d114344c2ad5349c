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
	"github.com/leasenode/leasenode/internal/app/node"
	"github.com/leasenode/leasenode/internal/base/parentpipe"
	"github.com/leasenode/leasenode/lease"
)

func (a *app) devAdvanceCommand(plan *devcluster.Plan) *cobra.Command {
	var to int64
	cmd := &cobra.Command{
		Use:   "advance DURATION",
		Short: "Move the test clock of the running dev cluster",
		Long: `Move the cluster clock of the "leasenode dev --test-clock" that runs in --data-dir, and print
where it is then, in milliseconds. Whatever is asked after that is decided at that time: a
lease is over, and the next one who waits for its key has it, from the instant at which it ends.

The clock counts only what it was moved by, also while leaders change and nodes restart. If
the outcome is unknown, repeat the command as its message says, with --to, so that the clock
is not moved twice. A duration of 0 prints the time. Of two commands at the same time, the one
that goes further counts.`,
		Example: `  leasenode acquire orders/7 --owner worker-1 --ttl 1s
  leasenode dev advance 999ms
  leasenode dev advance 1ms`,
		Args: arguments{what: "DURATION", max: 1}.check,
	}
	cmd.Flags().Int64Var(&to, "to", 0, "in place of DURATION: instant to move the clock to, in ms; nothing happens if it has passed")
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		if (len(args) == 1) == cmd.Flags().Changed("to") {
			return usagef("name either a DURATION, such as 999ms, or an instant with --to")
		}
		now, err := a.moveClock(ctx, plan.Dir, args, to)
		if err != nil {
			return err
		}
		return a.show(clockJSON{now.Millis()}, func(w io.Writer) { fmt.Fprintf(w, "the cluster clock is at %d ms\n", now.Millis()) })
	})
	return cmd
}

type clockJSON struct {
	NowMS int64 `json:"now_ms"`
}

func (a *app) moveClock(ctx context.Context, dir string, args []string, to int64) (lease.Instant, error) {
	timeout := a.timeoutOr(devcluster.AdvanceTimeout)
	if len(args) == 0 {
		return devcluster.AdvanceTo(ctx, dir, lease.InstantFromMillis(to), timeout)
	}
	by, err := time.ParseDuration(args[0])
	if err != nil {
		return 0, usagef("DURATION cannot be %q: it must be a number with a unit, such as 999ms, 10s or 2h", args[0])
	}
	return devcluster.Advance(ctx, dir, by, timeout)
}

// devNodeCommand runs a node of "leasenode dev --test-clock". Only this command gives a node a test
// clock: "leasenode serve" has no flag and no variable for that.
func (a *app) devNodeCommand() *cobra.Command {
	options := newServeOptions()
	cmd := &cobra.Command{
		Use:    devcluster.NodeCommand,
		Hidden: true,
		Short:  `Run a node with a test clock on behalf of "leasenode dev --test-clock", which starts it`,
		Long: `Run a node whose clock the "leasenode dev" at the other end of its standard input moves.
Internal: used by dev of the same version.`,
		Example: `  leasenode dev --test-clock`,
		Args:    noArguments,
	}
	options.define(cmd)
	cmd.RunE = a.serveAction(cmd, options, func(ctx context.Context, config node.Config, parts node.Deps) (err error) {
		if _, ok := lookup(a.env, parentpipe.Env); !ok {
			return usagef(`only "leasenode dev --test-clock" runs this command`)
		}
		in, err := parentpipe.Open(0)
		if err != nil {
			return fmt.Errorf("open the pipe to dev: %w", err)
		}
		var serving sync.WaitGroup
		defer serving.Wait()
		defer func() { err = errors.Join(err, in.Close()) }()
		ctx, cancel := context.WithCancel(ctx)
		defer cancel()
		parts.TestClock = true
		return serve(ctx, config, parts, func(n *node.Node) {
			serving.Go(func() {
				if err := devcluster.ServeClock(ctx, in, a.stdout, n.AdvanceClock); err != nil && ctx.Err() == nil {
					parts.Logger.Error("the test clock cannot be moved any more", "error", err)
				}
			})
		})
	})
	return cmd
}
