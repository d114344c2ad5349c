package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

// ownership has the flags with which an owner names its lease.
type ownership struct {
	owner string
	epoch uint64
}

func (o *ownership) define(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.owner, "owner", "", "owner that acquired the key")
	cmd.Flags().Uint64Var(&o.epoch, "epoch", 0, "epoch that the acquire returned")
	required(cmd, "owner", "epoch")
}

// explain adds to a rejection, if the key is held, how the flags differ from the lease.
func (o *ownership) explain(err error) error {
	lost, ok := errors.AsType[*lease.LostError](err)
	if !ok || lost.Remaining == 0 {
		return err
	}
	r := lost.Record
	held := fmt.Sprintf("%q is held by %q at epoch %d", r.Key, r.Owner, r.Epoch)
	switch {
	case r.Evicted && o.epoch == r.Epoch && o.owner == r.Owner:
		return err
	case o.epoch > r.Epoch:
		return &rejectionError{held + fmt.Sprintf("; epoch %d was never granted: check --epoch", o.epoch), err}
	case o.epoch == r.Epoch && o.owner != r.Owner:
		return &rejectionError{held + fmt.Sprintf(", not by %q: check --owner", o.owner), err}
	default:
		return &rejectionError{held + fmt.Sprintf("; the lease of epoch %d has ended: stop, and acquire again", o.epoch), err}
	}
}

// rejectionError is a rejection with a text for the user.
type rejectionError struct {
	text  string
	cause error
}

func (e *rejectionError) Error() string { return e.text }
func (e *rejectionError) Unwrap() error { return e.cause }

func (a *app) renewCommand() *cobra.Command {
	var mine ownership
	var ttl time.Duration
	cmd := &cobra.Command{
		Use:   "renew KEY",
		Short: "Extend the lease of a key that you own",
		Long: `Extend the lease to --ttl from now, if that is later. The epoch does not change.

If the lease has expired or is not yours, the exit code is 4: stop working for the key,
and acquire it again. Renew can be repeated safely.

Any client that knows the owner and the epoch can renew. That never creates a second
owner: it only keeps the key from others for longer.`,
		Example: `  leasenode renew orders/7 --owner worker-1 --epoch 1 --ttl 1m`,
		Args:    oneKey,
	}
	mine.define(cmd)
	cmd.Flags().DurationVar(&ttl, "ttl", defaultTTL, "duration of the lease from now: 100ms to 24h")
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		req := lease.RenewRequest{Key: args[0], Owner: mine.owner, Epoch: mine.epoch, TTL: ttl}
		return mine.explain(mutate(ctx, a, mutation[lease.RenewRequest]{req, clusterClient.Renew, func(w io.Writer, result lease.Result) {
			fmt.Fprintf(w, "renewed %s: epoch %d, %s left\n", quote.Cell(req.Key), result.Record.Epoch, length(result.Remaining))
		}}))
	})
	return cmd
}

// stoppedFlag confirms that a release does not lead to two owners.
const stoppedFlag = "owner-has-stopped"

// unconfirmedError is the error of a release without that flag. Owner and epoch confirm nothing:
// every client that can read the key knows them.
func (a *app) unconfirmedError(key string, epoch uint64) error {
	return usagef("%q was not released: if its owner still works, it would not notice, and the key would have two owners; "+
		"if the owner is you, or has certainly stopped, add --%s; otherwise take it away with %s",
		key, stoppedFlag, a.suggestFor("evict", key, "--epoch", fmt.Sprint(epoch)))
}

func (a *app) releaseCommand() *cobra.Command {
	var mine ownership
	var to string
	var stopped bool
	cmd := &cobra.Command{
		Use:   "release KEY",
		Short: "Release a key that you own",
		Long: `End the lease now. The first waiter in line is granted the key in the same log entry;
with --to, the named owner is, out of order. If that owner is not waiting for the key,
the exit code is 1 and nothing changes: the lease continues.

Only the owner knows that it has stopped acting for the key, and --owner-has-stopped
confirms it. If you release the lease of another owner, that owner does not learn of it:
it continues for up to the rest of its lease, together with the next owner, and only the
epoch protects the resource. To remove another owner, use "leasenode evict".

Releasing your own ended lease again is not an error. After the key was granted to
another owner, the exit code is 4 and nothing changes.`,
		Example: `  leasenode release orders/7 --owner worker-1 --epoch 1 --owner-has-stopped
  leasenode release orders/7 --owner worker-1 --epoch 1 --owner-has-stopped --to worker-2`,
		Args: oneKey,
	}
	mine.define(cmd)
	cmd.Flags().BoolVar(&stopped, stoppedFlag, false, "confirm that the owner has stopped acting for the key: otherwise there are two owners")
	cmd.Flags().StringVar(&to, "to", "", "waiting owner that gets the key (default: the first in line)")
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		req := lease.ReleaseRequest{Key: args[0], Owner: mine.owner, Epoch: mine.epoch, To: to}
		if err := req.Validate(); err != nil {
			return err
		}
		if !stopped {
			return a.unconfirmedError(req.Key, req.Epoch)
		}
		return mine.explain(mutate(ctx, a, mutation[lease.ReleaseRequest]{req, clusterClient.Release, func(w io.Writer, result lease.Result) {
			if result.Changed && to != "" {
				fmt.Fprintf(w, "handed over %s to %s: released epoch %d\n", quote.Cell(req.Key), quote.Cell(to), req.Epoch)
			} else if result.Changed {
				fmt.Fprintf(w, "released %s: epoch %d\n", quote.Cell(req.Key), req.Epoch)
			} else {
				fmt.Fprintf(w, "%s was already free: epoch %d had ended\n", quote.Cell(req.Key), req.Epoch)
			}
		}}))
	})
	return cmd
}

func (a *app) forgetCommand() *cobra.Command {
	var mine ownership
	cmd := &cobra.Command{
		Use:   "forget KEY",
		Short: "Mark everything written for a key so far as erased",
		Long: `Raise the forgotten floor of a key to your epoch: for every later owner, everything
written at this or a lower epoch counts as erased. The floor never moves back.

This cannot be undone, and it covers later writes under the same epoch: data to be kept
needs a later epoch. It does not remove the key and does not end the lease.

Owner and epoch must be those of a lease that has not ended; otherwise the exit code is
4. Any client that knows them can do it. It never creates a second owner, but it
concerns the owner's data: leave it to the owner.`,
		Example: `  leasenode forget orders/7 --owner worker-1 --epoch 1`,
		Args:    oneKey,
	}
	mine.define(cmd)
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		req := lease.ForgetRequest{Key: args[0], Owner: mine.owner, Epoch: mine.epoch}
		return mine.explain(mutate(ctx, a, mutation[lease.ForgetRequest]{req, clusterClient.Forget, func(w io.Writer, result lease.Result) {
			fmt.Fprintf(w, "forgotten %s: everything written up to epoch %d counts as erased\n", quote.Cell(req.Key), result.Record.ForgottenAtEpoch)
		}}))
	})
	return cmd
}

// mutation is a request, with the method that sends it and the output for its answer.
type mutation[R interface{ Mutation() lease.Mutation }] struct {
	req   R
	send  func(clusterClient, context.Context, R) (lease.Result, error)
	print func(io.Writer, lease.Result)
}

// mutate sends m and prints its answer.
func mutate[R interface{ Mutation() lease.Mutation }](ctx context.Context, a *app, m mutation[R]) error {
	if err := m.req.Mutation().Validate(); err != nil {
		return err
	}
	return a.withCluster(func(c clusterClient) error {
		ctx, cancel := a.within(ctx, 0)
		defer cancel()
		result, err := m.send(c, ctx, m.req)
		if err != nil {
			return asUnknownOutcome(err)
		}
		return a.show(recordOf(result.Record, result.Remaining), func(w io.Writer) { m.print(w, result) })
	})
}
