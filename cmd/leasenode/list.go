package main

import (
	"context"
	"iter"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

func (a *app) listCommand() *cobra.Command {
	var keys keySelection
	var held bool
	var limit int
	var read readFlags
	cmd := &cobra.Command{
		Use:   "list",
		Short: "List keys",
		Long: `List all keys, or those with --prefix, in byte order. The prefix "a" matches "a", "a/1" and
"ab". Free keys are listed until they are retired.

SESSION is the session that renews the lease; see "leasenode sessions".
FORGOTTEN is the epoch up to which the key's state is erased; see "leasenode forget".`,
		Example: `  leasenode list
  leasenode list --prefix orders/ --held
  leasenode list --owner worker-1
  leasenode list --limit 20`,
		Args: noArguments,
	}

	cmd.Flags().StringVar(&keys.Prefix, "prefix", "", "list only keys with this prefix")
	cmd.Flags().StringVar(&keys.owner, "owner", "", "list only keys that this owner holds")
	cmd.Flags().BoolVar(&held, "held", false, "list only held keys")
	cmd.Flags().IntVar(&limit, "limit", 0, "maximum number of keys (default: all)")
	read.define(cmd)

	cmd.RunE = a.action(func(ctx context.Context, _ []string) error {
		keys.Consistency = read.consistency()
		if held || keys.owner != "" {
			keys.Selection = lease.HeldOnly
		}
		if limit < 1 && cmd.Flags().Changed("limit") {
			return usagef("--limit must be at least 1, got %d; omit it to list all keys", limit)
		}
		return a.list(ctx, keys, limit)
	})
	return cmd
}

// keySelection says which keys to list. The evict and retire commands use it too.
type keySelection struct {
	lease.ListRequest
	owner string // if set, listPages drops the keys of other owners, since nodes cannot select by owner
}

// listPages yields the pages of a listing, until the first error. --timeout applies to each.
func (a *app) listPages(ctx context.Context, c clusterClient, keys keySelection) iter.Seq2[[]lease.Result, error] {
	return func(yield func([]lease.Result, error) bool) {
		req := keys.ListRequest
		req.PageSize = lease.MaxPageSize
		for {
			page, err := readPage(ctx, a, c.List, req)
			if err != nil {
				yield(nil, &readError{err})
				return
			}
			selected := slices.DeleteFunc(page.Results, func(r lease.Result) bool {
				return keys.owner != "" && r.Record.Owner != keys.owner
			})
			if !yield(selected, nil) || page.NextPageToken == "" {
				return
			}
			req.PageToken = page.NextPageToken
		}
	}
}

// list prints keys: at most limit of them, or all for 0.
func (a *app) list(ctx context.Context, keys keySelection, limit int) error {
	if err := protocol.ValidatePrefix(keys.Prefix); err != nil {
		return err
	}
	out := listing{
		app:    a,
		field:  "leases",
		header: []string{"KEY", "STATE", "OWNER", "EPOCH", "SESSION", "FORGOTTEN", "ATTRIBUTES"},
		empty:  noKeysText(keys.ListRequest),
	}
	return a.withCluster(func(c clusterClient) error {
		for page, err := range a.listPages(ctx, c, keys) {
			if err != nil {
				return out.abort(err)
			}
			for _, item := range page {
				if limit > 0 && out.count == limit {
					return out.endAtLimit()
				}
				row := func() []string { return listRow(item) }
				if err := out.add(recordOf(item.Record, item.Remaining), row); err != nil {
					return err
				}
			}
		}
		return out.end()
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
	return []string{
		quote.Cell(r.Key),
		leaseStateText(result),
		quote.Cell(r.Owner),
		strconv.FormatUint(r.Epoch, 10),
		sessionText(heldSession(result)),
		forgotten,
		attributesText(r.Attributes),
	}
}
