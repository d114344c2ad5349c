package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

const (
	kubernetesRetryInterval = time.Second
	// joinPollInterval is how often join checks whether its node has restarted without data.
	joinPollInterval = 10 * time.Second
)

func (a *app) kubernetesCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:     "kubernetes",
		Hidden:  true,
		Short:   "Run a task of the Helm chart (internal)",
		Long:    "For internal use by the Helm chart of the same version. See deploy/kubernetes/README.md.",
		Example: "  leasenode kubernetes join leasenode-0 --node 127.0.0.1:7201",
		Args:    noArguments,
		RunE:    func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(a.kubernetesSetupCommand(), a.kubernetesJoinCommand())
	return cmd
}

func (a *app) kubernetesJoinCommand() *cobra.Command {
	var addr string
	cmd := &cobra.Command{
		Use:   "join NODE",
		Short: "Make a pod's node a voter",
		Long: `Add NODE to the cluster, or replace the member of that name, whenever NODE has no data.
It needs a quorum, never creates a cluster, and runs until it is stopped.`,
		Example: "  leasenode kubernetes join leasenode-0 --node 127.0.0.1:7201",
		Args:    oneNode,
	}

	cmd.Flags().StringVar(&addr, "node", "127.0.0.1:7201", "client address of NODE")

	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		node := client.Member{ID: args[0], APIAddr: addr}
		for {
			err := a.converge(ctx, func(c clusterClient) error { return a.joinCluster(ctx, c, node) })
			if err == nil {
				a.notice("%s is a voter", node.ID)
				a.awaitDataLoss(ctx, node)
			}
			if ctx.Err() != nil {
				return nil
			}
			if err != nil {
				return err
			}
		}
	})
	return cmd
}

// joinCluster makes node a voter, unless it is one. A pending node has no status of its own, so only
// the cluster can report it.
func (a *app) joinCluster(ctx context.Context, c clusterClient, node client.Member) error {
	query, cancel := a.withTimeout(ctx, 0)
	defer cancel()
	v, err := a.queryCluster(query, c)
	switch {
	case err != nil:
		return err
	case awaitsInit(v.Status):
		// The nodes' own error suggests "leasenode init", which would bypass the checks of the setup Job.
		return errors.New("no cluster found: see the log of the setup Job")
	case slices.ContainsFunc(v.Pending, func(m client.Member) bool { return m.ID == node.ID }):
		// A replacement also adds a node that is not a member.
		if err := a.addMember(ctx, c, lease.MemberChange{Action: lease.MemberReplace, ID: node.ID}, false); err != nil {
			return err
		}
	}

	// Ask the node itself: the voter with its name may be the one from before it lost its data.
	if err := a.checkJoined(ctx, node); err != nil {
		return err
	}
	// An earlier attempt may have left a learner.
	return a.changeMember(ctx, c, lease.MemberChange{Action: lease.MemberPromote, ID: node.ID})
}

// awaitDataLoss returns when node may have lost its data, or when ctx ends.
func (a *app) awaitDataLoss(ctx context.Context, node client.Member) {
	for {
		select {
		case <-ctx.Done():
			return
		case <-time.After(joinPollInterval):
		}
		if a.checkJoined(ctx, node) != nil {
			return
		}
	}
}

// checkJoined returns an error unless node confirms that it belongs to a cluster.
func (a *app) checkJoined(ctx context.Context, node client.Member) error {
	ctx, cancel := a.withTimeout(ctx, 0)
	defer cancel()
	status, err := a.queryEndpoint(ctx, node.APIAddr)
	if err == nil && awaitsInit(status) {
		return fmt.Errorf("%s has not joined yet", node.ID)
	}
	return err
}

// converge repeats attempt until it succeeds or fails with [exitUsage], and logs each new error.
// Every attempt has its own client, because a client is pinned to the first cluster that it sees.
func (a *app) converge(ctx context.Context, attempt func(clusterClient) error) error {
	logged := ""
	for {
		err := a.withCluster(attempt)
		if err == nil || exitCode(err) == exitUsage {
			return err
		}
		if err.Error() != logged {
			logged = err.Error()
			a.notice("waiting: %s", logged)
		}
		select {
		case <-ctx.Done():
			return errors.Join(context.Cause(ctx), err)
		case <-time.After(kubernetesRetryInterval):
		}
	}
}

func isVoter(s client.Status, id string) bool {
	return slices.ContainsFunc(s.Members, func(m client.Member) bool { return m.ID == id && m.Role != "learner" })
}
