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

func (a *app) retireCommand() *cobra.Command {
	var prefix, by string
	var withFloor bool
	cmd := &cobra.Command{
		Use:   "retire KEY...",
		Short: "Remove keys that nobody uses",
		Long: `Remove keys that nobody uses, with their histories. If such a key is granted again, its epoch
is higher than any that it ever had, so old fencing tokens stay void.

A key that is held, or that somebody waits for, stays. So does one with a forgotten
floor, unless --with-floor is given: without the floor, state that was declared erased
counts again. An acquire from before that is repeated is granted again, since request
ids are forgotten with the key.

The cluster does the same by itself if you set retire-after-ms (leasenode settings).

If keys were refused, the others are retired, and the exit code is 1.`,
		Example: `  leasenode retire orders/7 orders/8
  leasenode retire --prefix jobs/2025/`,
		Args: arguments{what: "KEY"}.check,
	}
	cmd.Flags().StringVar(&prefix, "prefix", "", "retire all keys that begin with this, in place of KEY")
	cmd.Flags().BoolVar(&withFloor, "with-floor", false, "also retire keys with a forgotten floor")
	defineBy(cmd, &by)
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		if (prefix == "") == (len(args) == 0) {
			return usagef("needs a KEY, or --prefix and none")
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
	Retired int `json:"retired"`
	// Absent is the number of keys without a record.
	Absent   int            `json:"absent"`
	Rejected []rejectedJSON `json:"refused"`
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
		for part := range slices.Chunk(keys, lease.MaxBatchRetire) {
			req.Keys = part
			if err := a.retireSome(ctx, c, req, &result); err != nil {
				return fmt.Errorf("after %d keys: %w; repeat the command to go on", result.Retired, err)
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
		err = asPartlyDone(err)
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
	req := lease.ListRequest{Prefix: prefix, PageSize: lease.MaxPageSize}
	for {
		within, cancel := a.within(ctx, 0)
		page, err := c.List(within, req)
		cancel()
		if err != nil {
			return &readError{err}
		}
		keys := make([]string, len(page.Results))
		for i, result := range page.Results {
			keys[i] = result.Record.Key
		}
		if err := do(keys); err != nil || page.NextPageToken == "" {
			return err
		}
		req.PageToken = page.NextPageToken
	}
}

// retireSome makes one call and adds what it has done to result.
func (a *app) retireSome(ctx context.Context, c clusterClient, req lease.RetireRequest, result *retireJSON) error {
	ctx, cancel := a.within(ctx, 0)
	defer cancel()
	outcomes, err := c.Retire(ctx, req)
	if err != nil {
		return asUnknownOutcome(err)
	}
	for i, o := range outcomes {
		switch {
		case isUnanswered(o.Err):
			return o.Err
		case o.Err != nil:
			result.Rejected = append(result.Rejected, rejectedJSON{Key: req.Keys[i], Reason: string(lease.CodeOf(o.Err)), Message: o.Err.Error()})
		case o.Result.Changed:
			result.Retired++
		default:
			result.Absent++
		}
	}
	return nil
}

// maxRejectionsShown bounds the rejections in the table of a command that has very many.
const maxRejectionsShown = 20

func printRetired(w io.Writer, r retireJSON) {
	for i, rejected := range r.Rejected {
		if i == maxRejectionsShown {
			fmt.Fprintf(w, "and %d more (-o json has all)\n", len(r.Rejected)-i)
			break
		}
		fmt.Fprintf(w, "%s stays: %s\n", quote.Cell(rejected.Key), rejected.Message)
	}
	fmt.Fprintf(w, "%d retired, %d without a record, %d refused\n", r.Retired, r.Absent, len(r.Rejected))
}
