package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// This file has the three commands that act on an existing lease, which --owner and --epoch identify. Each builds
// a request, and passes it to mutate, at the end of the file.

// ownership holds the flags that identify a lease.
type ownership struct {
	owner string
	epoch uint64
}

func (o *ownership) define(cmd *cobra.Command) {
	o.defineOptional(cmd)
	markRequired(cmd, "owner", "epoch")
}

func (o *ownership) defineOptional(cmd *cobra.Command) {
	cmd.Flags().StringVar(&o.owner, "owner", "", "owner of the lease")
	cmd.Flags().Uint64Var(&o.epoch, "epoch", 0, "epoch of the lease")
}

// explain rewrites a LOST error, if the key is currently held, to show how the flags differ from that lease. It
// returns other errors unchanged.
func (o *ownership) explain(err error) error {
	lost, ok := errors.AsType[*lease.LostError](err)
	if !ok || lost.Remaining == 0 {
		return err
	}
	r := lost.Record
	held := fmt.Sprintf("%q is held by %q at epoch %d", r.Key, r.Owner, r.Epoch)
	switch {
	case r.Evicted && o.epoch == r.Epoch && o.owner == r.Owner:
		return err // the flags are right, but the lease was evicted
	case o.epoch > r.Epoch:
		return &rejectionError{held + fmt.Sprintf("; epoch %d was never granted: check --epoch", o.epoch), err}
	case o.epoch == r.Epoch && o.owner != r.Owner:
		return &rejectionError{held + fmt.Sprintf(", not by %q: check --owner", o.owner), err}
	default:
		advice := fmt.Sprintf("; the lease with epoch %d has ended: stop using the key", o.epoch)
		return &rejectionError{held + advice, err}
	}
}

// rejectionError replaces the message of a rejection.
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
		Short: "Renew a lease",
		Long: `Extend a lease to at least --ttl from now. The epoch does not change. It is safe to retry.

If the lease has expired or belongs to another owner, the exit code is 4: stop work and
acquire the key again.

Any client that knows the owner and epoch can renew. This never creates a second owner.`,
		Example: `  leasenode renew orders/7 --owner worker-1 --epoch 1 --ttl 1m`,
		Args:    oneKey,
	}

	mine.define(cmd)
	cmd.Flags().DurationVar(&ttl, "ttl", defaultTTL, "lease duration from now, 100ms to 24h")

	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		req := lease.RenewRequest{Key: args[0], Owner: mine.owner, Epoch: mine.epoch, TTL: ttl}
		printResult := func(w io.Writer, result lease.Result) {
			// An earlier renewal may have had a longer TTL. result.Remaining would hide that, since it is at most
			// this TTL.
			left := result.Record.RemainingAt(result.Now)
			note := ""
			if left > ttl+time.Millisecond {
				note = " (a renewal never shortens a lease)"
			}
			fmt.Fprintf(w, "renewed %s: epoch %d, %s left%s\n",
				quote.Cell(req.Key), result.Record.Epoch, roundedDuration(left), note)
		}
		err := mutate(ctx, a, mutation[lease.RenewRequest]{req: req, send: clusterClient.Renew, print: printResult})
		return mine.explain(err)
	})
	return cmd
}

// stoppedFlag is the flag with which the user confirms that the owner has stopped working, so that a release does
// not lead to two owners.
const stoppedFlag = "owner-has-stopped"

// unconfirmedError rejects a release without stoppedFlag. The owner and epoch are no proof of
// ownership, because any reader knows them.
func (a *app) unconfirmedError(key string, epoch uint64) error {
	return usagef("%q was not released: if its owner is still running, the key could have two owners; "+
		"add --%s to confirm that it has stopped, or revoke the lease safely with %s",
		key, stoppedFlag, a.suggestFor("evict", key, "--epoch", fmt.Sprint(epoch)))
}

func (a *app) releaseCommand() *cobra.Command {
	var mine ownership
	var to string
	var stopped bool
	cmd := &cobra.Command{
		Use:   "release KEY",
		Short: "Release a lease",
		Long: `Release a lease, and atomically grant the key to the first waiter or the one named by --to.
If that owner is not waiting, nothing changes and the exit code is 1.

--owner-has-stopped is required because the owner is not notified. If it is still running,
it can overlap with the next owner for the rest of its TTL, and only fencing protects your
data. To revoke another owner's lease safely, use "leasenode evict".

It is safe to retry. If the key has since been granted to another owner, nothing changes
and the exit code is 4.`,
		Example: `  leasenode release orders/7 --owner worker-1 --epoch 1 --owner-has-stopped
  leasenode release orders/7 --owner worker-1 --epoch 1 --owner-has-stopped --to worker-2`,
		Args: oneKey,
	}

	mine.define(cmd)
	cmd.Flags().BoolVar(&stopped, stoppedFlag, false, "confirm that the owner has stopped using the key (required)")
	cmd.Flags().StringVar(&to, "to", "", "waiter to hand the key to (default: the first)")

	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		req := lease.ReleaseRequest{Key: args[0], Owner: mine.owner, Epoch: mine.epoch, To: to}
		if err := protocol.ValidateRelease(req); err != nil {
			return err
		}
		if !stopped {
			return a.unconfirmedError(req.Key, req.Epoch)
		}
		printResult := func(w io.Writer, result lease.Result) {
			if result.Changed && to != "" {
				fmt.Fprintf(w, "handed over %s to %s: released epoch %d\n",
					quote.Cell(req.Key), quote.Cell(to), req.Epoch)
			} else if result.Changed {
				fmt.Fprintf(w, "released %s: epoch %d\n", quote.Cell(req.Key), req.Epoch)
			} else {
				fmt.Fprintf(w, "%s was already free: epoch %d had ended\n", quote.Cell(req.Key), req.Epoch)
			}
		}
		err := mutate(ctx, a, mutation[lease.ReleaseRequest]{req: req, send: clusterClient.Release, print: printResult})
		return mine.explain(err)
	})
	return cmd
}

func (a *app) forgetCommand() *cobra.Command {
	var mine ownership
	cmd := &cobra.Command{
		Use:   "forget KEY",
		Short: "Mark a key's state as erased",
		Long: `Raise a key's forgotten floor to the current epoch. Later owners treat everything written
at or below that epoch as erased, including later writes under the same epoch. This cannot
be undone. It does not remove the key or release the lease.

--owner and --epoch must match the current lease, or the exit code is 4. Any client that
knows them can run this command, but only the owner should.

An operator uses --evict instead. The command then evicts the owner, if there is one, and
forgets under a lease of its own. It waits for a "leasenode database" command instead of
evicting it.

If you need the copy of a database that is kept in $TMPDIR/leasenode-kept-* or
leasenode-exec-*, first pass it to "leasenode database import", or move it elsewhere.
"leasenode proxy --sqlite" deletes the database of a forgotten key, with its history and
such copies. With --evict, this command also deletes the copies on its own host.`,
		Example: `  leasenode forget orders/7 --owner worker-1 --epoch 1
  leasenode forget notes/acme --evict`,
		Args: oneKey,
	}

	mine.defineOptional(cmd)
	evict := cmd.Flags().Bool("evict", false, "take the key from its owner, instead of --owner and --epoch")

	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		key := args[0]
		hasOwner := cmd.Flags().Changed("owner")
		hasEpoch := cmd.Flags().Changed("epoch")
		switch {
		case !*evict && hasOwner && hasEpoch:
			return a.forget(ctx, key, mine)
		case *evict && !hasOwner && !hasEpoch:
			return a.withCluster(func(c clusterClient) error { return a.evictAndForget(ctx, c, key) })
		default:
			return usagef("forget requires either --owner and --epoch, or --evict")
		}
	})
	return cmd
}

// evictAndForget takes a key from its owner, and forgets it. It rejects an unknown key, so that a
// misspelled one is not reported as erased.
func (a *app) evictAndForget(ctx context.Context, c clusterClient, key string) error {
	reading, cancel := a.withTimeout(ctx)
	defer cancel()
	current, err := c.Get(reading, lease.GetRequest{Key: key})
	if err != nil {
		return err
	}
	if current.Record.Epoch == 0 {
		return fmt.Errorf(`%q is not in the cluster: check its spelling, and for a tenant use the key that `+
			`"leasenode database list" shows; if the key is right, first run %s`,
			key, a.suggestFor("acquire", key, "--owner", "operator", "--ttl", "1s"))
	}
	ttl, err := a.ownTTL(ctx, c)
	if err != nil {
		return err
	}
	err = a.takeOver(ctx, c, key, ttl, byEviction, func(l *holder.Lease) error {
		return a.forget(ctx, l.Key(), ownership{l.Owner(), l.Epoch()})
	})
	if err != nil {
		return err
	}
	return a.eraseKept(ctx, c, key)
}

// forget marks everything that was written for key, up to the epoch of the lease mine, as erased.
func (a *app) forget(ctx context.Context, key string, mine ownership) error {
	req := lease.ForgetRequest{Key: key, Owner: mine.owner, Epoch: mine.epoch}
	printResult := func(w io.Writer, result lease.Result) {
		fmt.Fprintf(w, "forgot %s: state up to epoch %d is marked as erased\n",
			quote.Cell(req.Key), result.Record.ForgottenAtEpoch)
	}
	err := mutate(ctx, a, mutation[lease.ForgetRequest]{req: req, send: clusterClient.Forget, print: printResult})
	return mine.explain(err)
}

// mutation bundles a request of type R with the functions that send it and print its result. send is a method
// expression, such as clusterClient.Renew.
type mutation[R protocol.Request] struct {
	req   R
	send  func(clusterClient, context.Context, R) (lease.Result, error)
	print func(io.Writer, lease.Result)
}

// mutate sends m and prints its result.
func mutate[R protocol.Request](ctx context.Context, a *app, m mutation[R]) error {
	if err := protocol.MutationOf(m.req).Validate(); err != nil {
		return err
	}
	return a.withCluster(func(c clusterClient) error {
		ctx, cancel := a.withTimeout(ctx)
		defer cancel()
		result, err := m.send(c, ctx, m.req)
		if err != nil {
			return asUnknownOutcome(err)
		}
		return a.show(recordOf(result.Record, result.Remaining), func(w io.Writer) { m.print(w, result) })
	})
}
