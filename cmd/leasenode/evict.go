package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/user"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

func (a *app) evictCommand() *cobra.Command {
	var epoch uint64
	var now bool
	var by string
	cmd := &cobra.Command{
		Use:   "evict KEY",
		Short: "Revoke another owner's lease",
		Long: `Revoke a lease by rejecting further renewals. The key is not granted again until the
lease expires or is released, so it never has two owners.

--now ends the lease immediately. A running owner does not notice until its next renewal.
Until then the key can have two owners, and only fencing protects your data.

Evictions are recorded in the history and are safe to retry. If --epoch does not match
the latest lease, nothing changes and the exit code is 4.`,
		Example: `  leasenode evict orders/7 --epoch 3
  leasenode evict orders/7 --epoch 3 --now`,
		Args: oneKey,
	}
	cmd.Flags().Uint64Var(&epoch, "epoch", 0, `epoch of the lease to revoke`)
	required(cmd, "epoch")
	cmd.Flags().BoolVar(&now, "now", false, "end the lease immediately, even if its owner is still running")
	defineBy(cmd, &by)
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		req := lease.EvictRequest{Key: args[0], Epoch: epoch, Mode: lease.EvictAtEnd, By: a.actor(by)}
		if now {
			req.Mode = lease.EvictNow
		}
		return explainEviction(epoch, mutate(ctx, a, mutation[lease.EvictRequest]{req, clusterClient.Evict, func(w io.Writer, result lease.Result) {
			r := result.Record
			text := fmt.Sprintf("evicted %s from %s: epoch %d", quote.Cell(r.Owner), quote.Cell(r.Key), r.Epoch)
			switch {
			case !r.Evicted:
				text = fmt.Sprintf("%s was no longer held: epoch %d", quote.Cell(r.Key), r.Epoch)
			case result.Remaining > 0:
				text += fmt.Sprintf("; the key becomes free in %s, or when the owner releases it", roundedDuration(result.Remaining))
			}
			fmt.Fprintln(w, text)
		}}))
	})
	return cmd
}

// explainEviction adds the latest lease to a rejection. It does not claim that nothing was evicted:
// an attempt whose response was lost may have succeeded.
func explainEviction(epoch uint64, err error) error {
	lost, ok := errors.AsType[*lease.LostError](err)
	if !ok || lost.Record.Epoch == 0 {
		return err
	}
	return &rejectionError{fmt.Sprintf("epoch mismatch: the latest lease on %q has epoch %d (owner %q), not %d", lost.Record.Key, lost.Record.Epoch, lost.Record.Owner, epoch), err}
}

// defineBy defines --by.
func defineBy(cmd *cobra.Command, by *string) {
	cmd.Flags().StringVar(by, "by", "", "actor to record in the history (default: current user); ignored with a policy")
}

// actor returns by, or the current user's name if by is empty.
func (a *app) actor(by string) string {
	for _, name := range []string{"USER", "LOGNAME", "USERNAME"} {
		if value, ok := lookup(a.env, name); ok && by == "" {
			by = value
		}
	}
	if by == "" { // as in a container, or under cron
		if account, err := user.Current(); err == nil {
			by = account.Username
		}
	}
	return strings.ToValidUTF8(by, "")
}
