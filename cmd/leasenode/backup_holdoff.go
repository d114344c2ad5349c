package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/admin/backup"
)

func (a *app) backupEndHoldOffCommand() *cobra.Command {
	var noHoldersLeft bool
	cmd := &cobra.Command{
		Use:   "end-hold-off",
		Short: "End the hold-off after a restore early",
		Long: `End the hold-off after a restore, so that the cluster grants leases immediately.

First stop every holder of the old cluster, and confirm that with --no-holders-left. If
one is still running, its key can have two owners, and only fencing protects your data.
The command is safe to retry and cannot be undone.`,
		Example: "  leasenode backup end-hold-off --no-holders-left",
		Args:    noArguments,
	}

	cmd.Flags().BoolVar(&noHoldersLeft, "no-holders-left", false,
		"confirm that all old holders have stopped (required)")

	cmd.RunE = a.action(func(ctx context.Context, _ []string) error {
		if !noHoldersLeft {
			return usagef("--no-holders-left is required: " +
				"stop every holder of the old cluster first, or a key can have two owners")
		}
		return a.withCluster(func(c clusterClient) error {
			ctx, cancel := a.withTimeout(ctx)
			defer cancel()
			progress, err := backup.EndHoldOff(ctx, c)
			if err != nil {
				return err
			}
			return a.show(restoreJSON{Keys: progress.Keys, BaseEpoch: progress.BaseEpoch}, func(w io.Writer) {
				fmt.Fprintln(w, "the hold-off is over: the cluster grants leases")
			})
		})
	})
	return cmd
}
