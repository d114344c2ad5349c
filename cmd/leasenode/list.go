package main

import (
	"context"
	"fmt"
	"io"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

func (a *app) listCommand() *cobra.Command {
	var held bool
	var limit int
	var how readFlags
	cmd := &cobra.Command{
		Use:   "list [PREFIX]",
		Short: "List all keys, or those with a prefix",
		Long: `List all keys that were granted and not retired, or those with PREFIX, in byte order. The
prefix is compared by bytes: "a" matches "a", "a/1" and "ab".

FORGOTTEN is the epoch up to which the state of a key counts as erased: see "leasenode
forget --help".

With --stale, the node that is asked answers from its local state, also without a leader.`,
		Example: `  leasenode list
  leasenode list orders/ --held
  leasenode list --limit 20`,
		Args: arguments{what: "PREFIX", max: 1}.check,
	}
	cmd.Flags().BoolVar(&held, "held", false, "only keys that are held now")
	cmd.Flags().IntVar(&limit, "limit", 0, "maximum number of keys to show; says if there are more (default: all)")
	how.define(cmd)
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		req := lease.ListRequest{PageSize: lease.MaxPageSize, Consistency: how.consistency()}
		if len(args) > 0 {
			req.Prefix = args[0]
		}
		if held {
			req.Selection = lease.HeldOnly
		}
		if limit < 1 && cmd.Flags().Changed("limit") {
			return usagef("--limit is %d: it must be at least 1, or left out for all keys", limit)
		}
		return a.list(ctx, req, limit)
	})
	return cmd
}

type listJSON struct {
	Leases []recordJSON `json:"leases"`
	// More is there only if there are more keys than --limit.
	More bool `json:"more,omitempty"`
}

// list prints the keys of req: at most limit of them, or all for 0.
func (a *app) list(ctx context.Context, req lease.ListRequest, limit int) error {
	if err := lease.ValidatePrefix(req.Prefix); err != nil {
		return err
	}
	result := listJSON{Leases: []recordJSON{}}
	rows := [][]string{{"KEY", "STATE", "OWNER", "EPOCH", "FORGOTTEN", "ATTRIBUTES"}}
	err := a.pages(ctx, func(ctx context.Context, c clusterClient) (more bool, err error) {
		if limit > 0 {
			req.PageSize = min(lease.MaxPageSize, limit-len(result.Leases))
		}
		page, err := c.List(ctx, req)
		for _, answer := range page.Results {
			result.Leases = append(result.Leases, recordOf(answer.Record, answer.Remaining))
			rows = append(rows, listRow(answer))
		}
		req.PageToken = page.NextPageToken
		result.More = req.PageToken != "" && len(result.Leases) == limit
		return req.PageToken != "" && !result.More, err
	})
	if err != nil {
		return err
	}
	return a.show(result, func(w io.Writer) {
		if len(result.Leases) == 0 {
			fmt.Fprintln(w, noKeysText(req))
			return
		}
		columns(w, rows)
		if result.More {
			fmt.Fprintf(w, "there are more: --limit %d is reached\n", limit)
		}
	})
}

// noKeysText says that nothing was found. With --held, there may be keys that are free.
func noKeysText(req lease.ListRequest) string {
	if req.Selection == lease.HeldOnly {
		return "no such key is held now"
	}
	return "no such key"
}

func listRow(result lease.Result) []string {
	r := result.Record
	forgotten := "-"
	if r.ForgottenAtEpoch > 0 {
		forgotten = strconv.FormatUint(r.ForgottenAtEpoch, 10)
	}
	return []string{quote.Cell(r.Key), state(result), quote.Cell(r.Owner), strconv.FormatUint(r.Epoch, 10), forgotten, attributesText(r.Attributes)}
}

// pages calls fetch until there are no more pages. Each call has --timeout.
func (a *app) pages(ctx context.Context, fetch func(context.Context, clusterClient) (more bool, err error)) error {
	return a.withCluster(func(c clusterClient) error {
		for more := true; more; {
			var err error
			pageCtx, cancel := a.within(ctx, 0)
			more, err = fetch(pageCtx, c)
			cancel()
			if err != nil {
				return &readError{err}
			}
		}
		return nil
	})
}
