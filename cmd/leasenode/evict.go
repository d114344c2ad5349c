package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os/user"
	"slices"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

func (a *app) evictCommand() *cobra.Command {
	var epoch uint64
	var immediately bool
	var by string
	keys := keySelection{Selection: lease.HeldOnly}
	cmd := &cobra.Command{
		Use:   "evict [KEY]",
		Short: "Revoke another owner's lease",
		Long: `Revoke a lease by rejecting further renewals. The key is not granted again until the
lease expires or is released, so it never has two owners.

To drain a replica, use --owner instead of KEY and --epoch. This revokes the leases that
the owner holds now. It does not keep the owner from acquiring keys again.

--now ends the lease immediately. A running owner does not notice until its next renewal.
Until then the key can have two owners, and only fencing protects your data.

Evictions are recorded in the history and are safe to retry. If --epoch does not match
the latest lease, nothing changes and the exit code is 4.`,
		Example: `  leasenode evict orders/7 --epoch 3
  leasenode evict orders/7 --epoch 3 --now
  leasenode evict --owner worker-1 --prefix orders/`,
		Args: arguments{what: "KEY", max: 1}.check,
	}

	cmd.Flags().Uint64Var(&epoch, "epoch", 0, `epoch of the lease to revoke (required with KEY)`)
	cmd.Flags().StringVar(&keys.owner, "owner", "", "revoke all leases of this owner")
	cmd.Flags().StringVar(&keys.Prefix, "prefix", "", "with --owner, revoke only leases on keys with this prefix")
	cmd.Flags().BoolVar(&immediately, "now", false, "end the lease immediately, even if its owner is still running")
	defineBy(cmd, &by)

	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		req := lease.EvictRequest{Epoch: epoch, Mode: lease.EvictAtEnd, By: a.actor(by)}
		if immediately {
			req.Mode = lease.EvictNow
		}

		hasKey := len(args) > 0
		hasEpoch := cmd.Flags().Changed("epoch")
		switch {
		case keys.owner != "" && !hasKey && !hasEpoch:
			return a.withCluster(func(c clusterClient) error { return a.evictOwner(ctx, c, keys, req) })
		case keys.owner != "" || keys.Prefix != "" || !hasKey:
			return usagef("specify either KEY and --epoch, or --owner and optionally --prefix")
		case !hasEpoch:
			return usagef("missing required --epoch")
		}
		req.Key = args[0]
		err := mutate(ctx, a, mutation[lease.EvictRequest]{req: req, send: clusterClient.Evict, print: printEviction})
		return explainEviction(epoch, err)
	})
	return cmd
}

func printEviction(w io.Writer, result lease.Result) {
	r := result.Record
	text := fmt.Sprintf("evicted %s from %s: epoch %d", quote.Cell(r.Owner), quote.Cell(r.Key), r.Epoch)
	switch {
	case !r.Evicted:
		text = fmt.Sprintf("%s was no longer held: epoch %d", quote.Cell(r.Key), r.Epoch)
	case result.Remaining > 0:
		text += fmt.Sprintf("; the key becomes free in %s, or when the owner releases it",
			roundedDuration(result.Remaining))
	}
	fmt.Fprintln(w, text)
}

// listJSON is the output of evict --owner, which has the form of that of list.
type listJSON struct {
	Leases []recordJSON `json:"leases"`
}

// evictOwner sends req for each lease of an owner, and prints those that it revoked.
func (a *app) evictOwner(ctx context.Context, c clusterClient, keys keySelection, req lease.EvictRequest) error {
	var evicted []lease.Result
	for page, err := range a.listPages(ctx, c, keys) {
		if err == nil {
			var revoked []lease.Result
			revoked, err = a.evictEach(ctx, c, page, req)
			evicted = append(evicted, revoked...)
		}
		if err != nil && len(evicted) > 0 {
			return fmt.Errorf("after %d evictions: %w; rerun the command to resume", len(evicted), asPartial(err))
		}
		if err != nil {
			return err
		}
	}

	output := listJSON{Leases: []recordJSON{}}
	for _, result := range evicted {
		output.Leases = append(output.Leases, recordOf(result.Record, result.Remaining))
	}
	return a.show(output, func(w io.Writer) {
		if len(evicted) == 0 {
			fmt.Fprintf(w, "no leases of %s found\n", quote.Cell(keys.owner))
		}
		for _, result := range evicted {
			printEviction(w, result)
		}
	})
}

// concurrentEvictions is how many evictions are sent at a time. The cluster commits concurrent requests together,
// which is faster than one by one.
const concurrentEvictions = 16

// evictEach sends a copy of req for each of the leases. It returns those that it has revoked, even together with
// an error. Each request names the epoch that was listed, so a key that has changed owners since is left alone.
func (a *app) evictEach(
	ctx context.Context,
	c clusterClient,
	leases []lease.Result,
	req lease.EvictRequest,
) ([]lease.Result, error) {
	var evicted []lease.Result
	for batch := range slices.Chunk(leases, concurrentEvictions) {
		outcomes := make([]lease.Outcome, len(batch))
		callCtx, cancel := a.withTimeout(ctx)
		var calls sync.WaitGroup
		for i, l := range batch {
			one := req
			one.Key = l.Record.Key
			one.Epoch = l.Record.Epoch
			calls.Go(func() { outcomes[i].Result, outcomes[i].Err = c.Evict(callCtx, one) })
		}
		calls.Wait()
		cancel()

		var failure error
		for _, o := range outcomes {
			if o.Result.Record.Evicted {
				evicted = append(evicted, o.Result)
				continue
			}
			// LOST is not a failure here: the lease has ended by itself. If several requests fail, report an
			// unknown outcome in preference to the others, because that request may have evicted its lease.
			failed := o.Err != nil && lease.CodeOf(o.Err) != lease.CodeLost
			if failed && !errors.Is(failure, lease.ErrOutcomeUnknown) {
				failure = asUnknownOutcome(o.Err)
			}
		}
		if failure != nil {
			return evicted, failure
		}
	}
	return evicted, nil
}

// explainEviction rewrites the error for an --epoch that is not the key's latest. The message does not say that
// nothing was evicted, because the client may have retried after a successful attempt whose response was lost.
func explainEviction(epoch uint64, err error) error {
	lost, ok := errors.AsType[*lease.LostError](err)
	if !ok || lost.Record.Epoch == 0 { // epoch 0: the cluster does not know the key
		return err
	}
	text := fmt.Sprintf("epoch mismatch: the latest lease on %q has epoch %d (owner %q), not %d",
		lost.Record.Key, lost.Record.Epoch, lost.Record.Owner, epoch)
	return &rejectionError{text, err}
}

// defineBy defines --by.
func defineBy(cmd *cobra.Command, by *string) {
	cmd.Flags().StringVar(by, "by", "", "actor to record in the history (default: current user); ignored with a policy")
}

// actor returns by, or the current user's name if by is empty.
func (a *app) actor(by string) string {
	for _, name := range []string{"USER", "LOGNAME", "USERNAME"} {
		if value, ok := lookupEnv(a.env, name); ok && by == "" {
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
