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
		Short: "Take a lease away from its owner",
		Long: `Take a lease away from its owner: it cannot be renewed any more. The owner learns of it at
its next renewal and stops, and nobody else is granted the key before the lease ends. So
there are never two owners.

--now ends the lease at once, for an owner that has certainly stopped, or that must not
write any more whatever it costs. An owner that still runs does not know until its next
renewal: until then there can be two, and only the epoch protects what they write to.

The eviction is in the history of the key. Evicting again is not an error. If the latest
lease has another epoch, the exit code is 4 and nothing changes.`,
		Example: `  leasenode evict orders/7 --epoch 3
  leasenode evict orders/7 --epoch 3 --now`,
		Args: oneKey,
	}
	cmd.Flags().Uint64Var(&epoch, "epoch", 0, `epoch of the lease, as "leasenode get" shows it`)
	required(cmd, "epoch")
	cmd.Flags().BoolVar(&now, "now", false, "end the lease at once, though its owner may still act")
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
				text = fmt.Sprintf("%s was not held any more: epoch %d", quote.Cell(r.Key), r.Epoch)
			case result.Remaining > 0:
				text += fmt.Sprintf("; others can have the key in %s, or as soon as the owner has released it", length(result.Remaining))
			}
			fmt.Fprintln(w, text)
		}}))
	})
	return cmd
}

// explainEviction says in a rejection which lease there is. It does not say that nothing was evicted: a
// try whose answer was lost may have ended that epoch.
func explainEviction(epoch uint64, err error) error {
	lost, ok := errors.AsType[*lease.LostError](err)
	if !ok || lost.Record.Epoch == 0 {
		return err
	}
	return &rejectionError{fmt.Sprintf("the latest lease of %q is epoch %d of %q, not epoch %d, and stays", lost.Record.Key, lost.Record.Epoch, lost.Record.Owner, epoch), err}
}

// defineBy defines the flag that says who does something.
func defineBy(cmd *cobra.Command, by *string) {
	cmd.Flags().StringVar(by, "by", "", "who does it, for the history (default: the user); a cluster with a policy has its own name for you")
}

// actor returns who runs the command: by, or else the name of the user.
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
