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
		Short: "List keys",
		Long: `List all keys, or those with PREFIX, in byte order. The prefix "a" matches "a", "a/1" and
"ab". Free keys are listed until they are retired.

FORGOTTEN is the epoch up to which the key's state is erased; see "leasenode forget".`,
		Example: `  leasenode list
  leasenode list orders/ --held
  leasenode list --limit 20`,
		Args: arguments{what: "PREFIX", max: 1}.check,
	}
	cmd.Flags().BoolVar(&held, "held", false, "list only held keys")
	cmd.Flags().IntVar(&limit, "limit", 0, "maximum number of keys (default: all)")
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
			return usagef("--limit must be at least 1, got %d; omit it to list all keys", limit)
		}
		return a.list(ctx, req, limit)
	})
	return cmd
}

type listJSON struct {
	Leases []recordJSON `json:"leases"`
	// More reports that --limit truncated the output.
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
		for _, item := range page.Results {
			result.Leases = append(result.Leases, recordOf(item.Record, item.Remaining))
			rows = append(rows, listRow(item))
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
			fmt.Fprintf(w, "output truncated by --limit %d\n", limit)
		}
	})
}

// noKeysText describes an empty listing.
func noKeysText(req lease.ListRequest) string {
	if req.Selection == lease.HeldOnly {
		return "no held keys found"
	}
	return "no keys found"
}

func listRow(result lease.Result) []string {
	r := result.Record
	forgotten := "-"
	if r.ForgottenAtEpoch > 0 {
		forgotten = strconv.FormatUint(r.ForgottenAtEpoch, 10)
	}
	return []string{quote.Cell(r.Key), state(result), quote.Cell(r.Owner), strconv.FormatUint(r.Epoch, 10), forgotten, attributesText(r.Attributes)}
}

// pages calls fetch until there are no more pages. --timeout applies to each call.
func (a *app) pages(ctx context.Context, fetch func(context.Context, clusterClient) (more bool, err error)) error {
	return a.withCluster(func(c clusterClient) error {
		for more := true; more; {
			var err error
			pageCtx, cancel := a.withTimeout(ctx, 0)
			more, err = fetch(pageCtx, c)
			cancel()
			if err != nil {
				return &readError{err}
			}
		}
		return nil
	})
}
