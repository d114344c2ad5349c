package main

import (
	"context"
	"fmt"
	"io"

	"github.com/spf13/cobra"
)

// initView is the result of init.
type initView struct {
	ClusterID  string `json:"cluster_id"`
	EpochFloor uint64 `json:"epoch_floor"`
	Existed    bool   `json:"existed"`
}

func (a *app) initCommand() *cobra.Command {
	var floor uint64
	cmd := &cobra.Command{
		Use:   "init",
		Short: "Create a new cluster, once",
		Long: `Create a cluster of nodes that run "leasenode serve" with the same --cluster and empty
data directories. It waits up to --timeout for all of them, and needs the admin right.

List every node in --endpoints. If one belongs to another cluster or waits to join one,
nothing is changed. It is safe to retry: if the cluster exists with the same
--epoch-floor, the command succeeds.

Never run it from a startup script. After a loss of data it would create a second
cluster, which grants the same epochs again. Use "leasenode member replace" for a lost
disk, and see "leasenode backup restore" for a lost cluster.

--epoch-floor is for resources that have seen the tokens of another system, or of a
cluster without a backup. The new cluster grants at once, so stop the previous holders
first. A backup cannot be restored into a cluster with a floor.`,
		Example: "  leasenode init --endpoints 10.0.0.1:7201,10.0.0.2:7201,10.0.0.3:7201",
		Args:    noArguments,
	}
	cmd.Flags().Uint64Var(&floor, "epoch-floor", 0, "start all epochs above this number")
	cmd.RunE = a.action(func(ctx context.Context, _ []string) error {
		return a.withCluster(func(c clusterClient) error {
			ctx, cancel := a.within(ctx, 0)
			defer cancel()
			result, err := c.Init(ctx, floor)
			if err != nil {
				return err
			}
			return a.show(initView{result.ClusterID, floor, result.Existed}, func(w io.Writer) {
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
