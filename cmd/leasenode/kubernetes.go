package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/address"
	"github.com/leasenode/leasenode/lease"
)

// The Helm chart runs two hidden commands. "kubernetes setup" is a Job that creates the cluster; see
// kubernetes_setup.go. "kubernetes join", in this file, runs next to each node, and makes the node a member
// whenever it has an empty volume.
//
// A node without data is "pending" until it is added. It is then a "learner", which copies the data but does not
// vote, until it is promoted to "voter".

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
		if _, _, err := address.Split(addr); err != nil {
			return usagef("--node: %w", err)
		}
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

// joinCluster makes node a voter, and does nothing if it is one already. It asks the cluster whether node is
// pending, because a pending node cannot report that itself.
func (a *app) joinCluster(ctx context.Context, c clusterClient, node client.Member) error {
	queryCtx, cancel := a.withTimeout(ctx)
	defer cancel()
	cluster, err := a.queryCluster(queryCtx, c)
	switch {
	case err != nil:
		return err
	case awaitsInit(cluster.Status): // no cluster has been created yet
		// The nodes' own error suggests "leasenode init", which would bypass the checks of the setup Job.
		return errors.New("no cluster found: see the log of the setup Job")
	case slices.ContainsFunc(cluster.Pending, func(m client.Member) bool { return m.ID == node.ID }):
		// MemberReplace covers both cases: it replaces the member of that name, or adds the node if there is none.
		change := lease.MemberChange{Action: lease.MemberReplace, ID: node.ID}
		if err := a.addVoter(ctx, c, change); err != nil {
			return err
		}
	}

	// A node that has just lost its data is still listed as a voter. So ask the node itself whether it has joined.
	if err := a.checkJoined(ctx, node); err != nil {
		return err
	}
	// An earlier attempt may have been interrupted between adding and promoting. Promoting a voter does nothing.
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
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	status, err := a.queryEndpoint(ctx, node.APIAddr)
	if err == nil && awaitsInit(status) {
		return fmt.Errorf("%s has not joined yet", node.ID)
	}
	return err
}

// converge repeats attempt until it succeeds, and logs each new error. An error with the exit code [exitUsage] is
// permanent, and is returned.
//
// Every attempt gets a new client, because a client accepts only the first cluster that it sees, and the cluster
// may be replaced between attempts.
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
