package main

import (
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

func (a *app) getCommand() *cobra.Command {
	var read readFlags
	cmd := &cobra.Command{
		Use:   "get KEY",
		Short: "Show who owns a key",
		Long: `Show the owner, epoch and remaining TTL of a key. A key that was never granted has
epoch 0, which is not an error.

Reads are linearizable by default. --stale reads a node's local state, which is faster and
works without a leader, but may be out of date.`,
		Example: `  leasenode get orders/7
  leasenode get orders/7 -o json`,
		Args: oneKey,
	}
	read.define(cmd)
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		return a.get(ctx, lease.GetRequest{Key: args[0], Consistency: read.consistency()})
	})
	return cmd
}

// readFlags are the flags of commands that read.
type readFlags struct{ stale bool }

func (r *readFlags) define(cmd *cobra.Command) {
	cmd.Flags().BoolVar(&r.stale, "stale", false, "allow stale reads, which need no leader")
}

func (r *readFlags) consistency() lease.Consistency {
	if r.stale {
		return lease.Stale
	}
	return lease.Linearizable
}

func (a *app) get(ctx context.Context, req lease.GetRequest) error {
	if err := protocol.ValidateKey(req.Key); err != nil {
		return err
	}
	return a.withCluster(func(c clusterClient) error {
		ctx, cancel := a.withTimeout(ctx)
		defer cancel()
		result, err := c.Get(ctx, req)
		if err != nil {
			return &readError{err}
		}
		return a.show(recordOf(result.Record, result.Remaining), func(w io.Writer) { printRecord(w, result) })
	})
}

// printRecord prints a key's latest lease. The cluster keeps that record after the lease has ended, with no time
// remaining.
func printRecord(w io.Writer, result lease.Result) {
	r := result.Record
	if r.Epoch == 0 {
		fmt.Fprintf(w, "%s was never granted in this cluster, or was retired\n", quote.Cell(r.Key))
		return
	}

	ownerLabel := "owner"
	if result.Remaining == 0 {
		ownerLabel = "last owner"
	}
	rows := [][]string{
		{"key", quote.Cell(r.Key)},
		{"state", leaseStateText(result)},
		{ownerLabel, quote.Cell(r.Owner)},
		{"epoch", strconv.FormatUint(r.Epoch, 10)},
	}
	if id := heldSession(result); id != 0 {
		rows = append(rows, []string{"session", sessionText(id)})
	}
	if r.ForgottenAtEpoch > 0 { // "leasenode forget" has marked the key's state as erased
		rows = append(rows, []string{"forgotten", fmt.Sprintf("up to epoch %d", r.ForgottenAtEpoch)})
	}
	if len(r.Attributes) > 0 {
		rows = append(rows, []string{"attributes", attributesText(r.Attributes)})
	}
	writeColumns(w, rows)
}

func leaseStateText(result lease.Result) string {
	if result.Remaining == 0 {
		return "free"
	}
	if result.Record.Evicted {
		return "evicted, " + roundedDuration(result.Remaining) + " left"
	}
	return "held, " + roundedDuration(result.Remaining) + " left"
}
