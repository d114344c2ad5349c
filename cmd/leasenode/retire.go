package main

import (
	"context"
	"fmt"
	"io"
	"slices"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

// The cluster keeps a record for each key even after its lease has ended, to remember its epoch. Retiring a key
// deletes that record. A record can also have a "forgotten floor": the epoch up to which "leasenode forget" has
// marked the key's state as erased.

func (a *app) retireCommand() *cobra.Command {
	var prefix, by string
	var withFloor bool
	cmd := &cobra.Command{
		Use:   "retire KEY...",
		Short: "Remove unused keys",
		Long: `Remove unused keys and their history. If a retired key is acquired again, its epoch is
higher than before, so old fencing tokens remain invalid. Request IDs are removed too, so
a retry of an old acquire becomes a new grant.

Keys that are held or have waiters are rejected. So are keys with a forgotten floor or the
attribute leasenode.permanent, unless you set --with-floor: removing a floor makes erased
state valid again. If any key is rejected, the others are still retired and the exit code
is 1.

Free keys are retired automatically near max-keys or a key quota, and after
retire-after-ms: see "leasenode settings".`,
		Example: `  leasenode retire orders/7 orders/8
  leasenode retire --prefix jobs/2025/`,
		Args: arguments{what: "KEY"}.check,
	}

	cmd.Flags().StringVar(&prefix, "prefix", "", "retire all keys with this prefix")
	cmd.Flags().BoolVar(&withFloor, "with-floor", false, "also retire keys that are permanent or have a forgotten floor")
	defineBy(cmd, &by)

	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		hasPrefix := prefix != ""
		hasKeys := len(args) > 0
		if hasPrefix == hasKeys { // both, or neither
			return usagef("specify either KEY arguments or --prefix")
		}
		req := lease.RetireRequest{Keys: args, Mode: lease.RetireFree, By: a.actor(by)}
		if withFloor {
			req.Mode = lease.RetireWithFloor
		}
		return a.withCluster(func(c clusterClient) error { return a.retire(ctx, c, req, prefix) })
	})
	return cmd
}

type retireJSON struct {
	Retired  int            `json:"retired"`
	NotFound int            `json:"not_found"`
	Rejected []rejectedJSON `json:"rejected"`
}

type rejectedJSON struct {
	Key     string `json:"key"`
	Reason  string `json:"reason"`
	Message string `json:"message"`
}

// retire retires the keys of req, or those with prefix if there are none.
func (a *app) retire(ctx context.Context, c clusterClient, req lease.RetireRequest, prefix string) error {
	result := retireJSON{Rejected: []rejectedJSON{}}
	send := func(keys []string) error {
		for batch := range slices.Chunk(keys, lease.MaxBatchRetire) {
			req.Keys = batch
			if err := a.retireBatch(ctx, c, req, &result); err != nil {
				return fmt.Errorf("after %d keys: %w; rerun the command to resume", result.Retired, err)
			}
		}
		return nil
	}
	var err error
	if len(req.Keys) > 0 {
		err = send(req.Keys)
	} else {
		err = a.forEachPage(ctx, c, prefix, send)
	}
	if result.Retired > 0 {
		err = asPartial(err)
	}
	if err != nil {
		return err
	}
	if err := a.show(result, func(w io.Writer) { printRetired(w, result) }); err != nil {
		return err
	}
	if len(result.Rejected) > 0 {
		return &exitError{code: exitFailed}
	}
	return nil
}

// forEachPage calls do with the keys of each page of a listing.
func (a *app) forEachPage(ctx context.Context, c clusterClient, prefix string, do func(keys []string) error) error {
	for page, err := range a.listPages(ctx, c, keySelection{Prefix: prefix}) {
		if err != nil {
			return err
		}
		keys := make([]string, len(page))
		for i, result := range page {
			keys[i] = result.Record.Key
		}
		if err := do(keys); err != nil {
			return err
		}
	}
	return nil
}

// retireBatch sends one request, and counts the outcome of each of its keys in result. A rejected key is not an
// error, but an unavailable cluster is.
func (a *app) retireBatch(ctx context.Context, c clusterClient, req lease.RetireRequest, result *retireJSON) error {
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	outcomes, err := c.Retire(ctx, req)
	if err != nil {
		return asUnknownOutcome(err)
	}

	for i, o := range outcomes {
		switch {
		case isUnavailable(o.Err):
			return o.Err
		case o.Err != nil:
			result.Rejected = append(result.Rejected, rejectedJSON{
				Key:     req.Keys[i],
				Reason:  string(lease.CodeOf(o.Err)),
				Message: o.Err.Error(),
			})
		case o.Result.Changed:
			result.Retired++
		default:
			result.NotFound++
		}
	}
	return nil
}

// maxRejectionsShown limits the rejections in table output.
const maxRejectionsShown = 20

func printRetired(w io.Writer, r retireJSON) {
	for i, rejected := range r.Rejected {
		if i == maxRejectionsShown {
			fmt.Fprintf(w, "and %d more (use -o json to list all)\n", len(r.Rejected)-i)
			break
		}
		fmt.Fprintf(w, "%s not retired: %s\n", quote.Cell(rejected.Key), rejected.Message)
	}
	fmt.Fprintf(w, "%d retired, %d not found, %d rejected\n", r.Retired, r.NotFound, len(r.Rejected))
}
