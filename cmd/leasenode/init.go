package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

// initJSON is the output of init.
type initJSON struct {
	ClusterID  string `json:"cluster_id"`
	EpochFloor uint64 `json:"epoch_floor"`
	Existed    bool   `json:"existed"`
}

func (a *app) initCommand() *cobra.Command {
	var floor uint64
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Bootstrap a new cluster",
		Long: `Bootstrap a cluster from nodes that run "leasenode serve" with the same --cluster and empty
data directories. List every node in --endpoints; the command waits up to --timeout for
them. It requires the admin permission and is safe to retry with the same --epoch-floor.
If a node belongs to another cluster or is joining one, nothing changes.

Never run init from a startup script: after data loss, it would create a second cluster
that reuses epochs. Use "leasenode member replace" for a lost disk, and "leasenode backup
restore" for a lost cluster.

Use --epoch-floor if your resources have seen fencing tokens from another system or
cluster. The new cluster grants leases immediately, so stop the old holders first. You
cannot restore a backup into a cluster with an epoch floor.`,
		Example: "  leasenode init --endpoints 10.0.0.1:7201,10.0.0.2:7201,10.0.0.3:7201",
		Args:    noArguments,
	}
	cmd.Flags().Uint64Var(&floor, "epoch-floor", 0, "start all epochs above this number")
	cmd.RunE = a.action(func(ctx context.Context, _ []string) error {
		return a.withCluster(func(c clusterClient) error {
			ctx, cancel := a.withTimeout(ctx, 0)
			defer cancel()
			result, err := c.Init(ctx, floor)
			if err != nil {
				return err
			}
			return a.show(initJSON{result.ClusterID, floor, result.Existed}, func(w io.Writer) {
				state := "is initialized"
				if result.Existed {
					state = "was already initialized"
				}
				fmt.Fprintf(w, "cluster %s %s, with epoch floor %d\n", result.ClusterID, state, floor)
			})
		})
	})
	return cmd
}
