package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/lease"
)

func (a *app) memberCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "member",
		Short: "Show and change the nodes that belong to the cluster",
		Long: `Show and change the nodes that belong to the cluster.

A voter counts for majorities. A learner gets all data and serves clients, and counts for
nothing. A pending node asks to join: it was started with --join, or with the flags of a
member and an empty data directory.

Each command can be repeated after an error: it finds what was done, and does the rest.`,
		Example: `  leasenode serve --id n4 ... --join 10.0.0.1:7101    # on the new machine
  leasenode member add n4
  leasenode member remove n1`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(
		a.memberListCommand(), a.memberAddCommand(), a.memberReplaceCommand(),
		a.memberChangeCommand(lease.MemberPromote, "Give a learner a vote", "The learner must have caught up."),
		a.memberChangeCommand(lease.MemberDemote, "Make a voter a learner", "The voters that are left must be able to decide without it. A leader hands over first."),
		a.memberChangeCommand(lease.MemberRemove, "Remove a member", `The voters that are left must be able to decide without it. A leader hands over first. The
removed node stops with exit code 14, and its data directory cannot be used again.`),
		a.memberTransferCommand(),
	)
	return cmd
}

func oneNode(cmd *cobra.Command, args []string) error {
	return arguments{what: "NODE", min: 1, max: 1}.check(cmd, args)
}

func (a *app) memberListCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "list",
		Short:   "Show members and pending nodes",
		Long:    "Show the members of the cluster and the nodes that ask to join, as the first node that answers sees them.",
		Example: "  leasenode member list\n  leasenode member list -o json | jq -r .pending[].id",
		Args:    noArguments,
		RunE: a.action(func(ctx context.Context, _ []string) error {
			return a.withCluster(func(c clusterClient) error { return a.showMembers(ctx, c) })
		}),
	}
}

type membersJSON struct {
	Members []memberJSON  `json:"members"`
	Pending []pendingJSON `json:"pending"`
}

type pendingJSON struct {
	ID       string `json:"id"`
	PeerAddr string `json:"peer_addr"`
	APIAddr  string `json:"api_addr"`
}

func (a *app) showMembers(ctx context.Context, c clusterClient) error {
	ctx, cancel := a.within(ctx, 0)
	defer cancel()
	view, err := a.askCluster(ctx, c)
	if err != nil {
		return &readError{err}
	}
	// The leader is the first to have a change; others may not have it yet.
	if leader := view.leader().APIAddr; leader != "" {
		if status, err := a.askEndpoint(ctx, leader); err == nil {
			view.Status = status
		}
	}
	result := membersJSON{Members: statusOf(view.Status).Members, Pending: []pendingJSON{}}
	rows := [][]string{{"NODE", "ROLE", "HEALTHY", "APPLIED", "CLIENT ADDRESS", "PEER ADDRESS", "VERSION"}}
	for _, m := range view.Members {
		applied := "-" // also of a node that does not answer
		if m.AppliedIndex > 0 {
			applied = strconv.FormatUint(m.AppliedIndex, 10)
		}
		rows = append(rows, []string{m.ID, orDash(m.Role), healthText(view.Status, m), applied, orDash(m.APIAddr), m.PeerAddr, orDash(m.Version)})
	}
	for _, p := range view.Pending {
		result.Pending = append(result.Pending, pendingJSON{ID: p.ID, PeerAddr: p.PeerAddr, APIAddr: p.APIAddr})
		rows = append(rows, []string{p.ID, "pending", "-", "-", orDash(p.APIAddr), p.PeerAddr, "-"})
	}
	if err := a.show(result, func(w io.Writer) { columns(w, rows) }); err != nil {
		return err
	}
	voters := 0
	for _, m := range view.Members {
		if m.Role != "learner" {
			voters++
		}
	}
	if voters%2 == 0 && voters > 0 {
		a.notice("%d voters tolerate no more failures than %d: add or remove one", voters, voters-1)
	}
	return nil
}

// showChanged shows the members after a change. The command has succeeded even if no node answers
// now.
func (a *app) showChanged(ctx context.Context, c clusterClient) error {
	err := a.showMembers(ctx, c)
	if _, unread := errors.AsType[*readError](err); !unread {
		return err
	}
	a.notice("the change was made, but the members cannot be shown: %v", err)
	return a.show(membersJSON{}, func(io.Writer) {})
}

func (a *app) memberAddCommand() *cobra.Command {
	learner := false
	cmd := &cobra.Command{
		Use:   "add NODE",
		Short: "Add a node that asks to join",
		Long: `Add a node that asks to join: it becomes a learner, gets all data, and becomes a voter when
it has caught up. That takes as long as it takes, unless --timeout is given. If you
interrupt the command, the node stays a learner; repeat the command to go on.`,
		Example: "  leasenode member add n4",
		Args:    oneNode,
	}
	cmd.Flags().BoolVar(&learner, "learner", false, "leave the node a learner, without a vote")
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		return a.withCluster(func(c clusterClient) error {
			if err := a.bringIn(ctx, c, lease.MemberChange{Action: lease.MemberAdd, ID: args[0]}, learner); err != nil {
				return err
			}
			return a.showChanged(ctx, c)
		})
	})
	return cmd
}

func (a *app) memberReplaceCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "replace NODE",
		Short: "Replace a member whose data is lost",
		Long: `Replace a member whose data directory is lost by the node that asks to join under its name:
start that node with an empty data directory and the flags of the lost one. It gets all
data, and becomes a voter when it has caught up. A member that still answers is not
replaced.`,
		Example: "  leasenode member replace n3",
		Args:    oneNode,
		RunE: a.action(func(ctx context.Context, args []string) error {
			return a.withCluster(func(c clusterClient) error {
				idle := a.isWhole(ctx, c, args[0])
				if err := a.bringIn(ctx, c, lease.MemberChange{Action: lease.MemberReplace, ID: args[0]}, false); err != nil {
					return err
				}
				if idle { // also if an earlier attempt has replaced it
					a.notice("nothing was replaced: %s is a healthy voter, and no other node asks to join under its name", args[0])
				}
				return a.showChanged(ctx, c)
			})
		}),
	}
}

func (a *app) memberChangeCommand(action lease.MemberAction, short, long string) *cobra.Command {
	return &cobra.Command{
		Use:     string(action) + " NODE",
		Short:   short,
		Long:    short + ". " + long,
		Example: fmt.Sprintf("  leasenode member %s n4", action),
		Args:    oneNode,
		RunE: a.action(func(ctx context.Context, args []string) error {
			return a.withCluster(func(c clusterClient) error {
				known := a.isMember(ctx, c, args[0])
				if err := a.changeMember(ctx, c, lease.MemberChange{Action: action, ID: args[0]}); err != nil {
					return err
				}
				if !known { // only a removal finds that done
					a.notice("%s was not a member", args[0])
				}
				return a.showChanged(ctx, c)
			})
		}),
	}
}

// isMember reports whether id is a member, or no node says.
func (a *app) isMember(ctx context.Context, c clusterClient, id string) bool {
	ctx, cancel := a.within(ctx, 0)
	defer cancel()
	view, err := a.askCluster(ctx, c)
	return err != nil || slices.ContainsFunc(view.Members, func(m client.Member) bool { return m.ID == id })
}

// isWhole reports whether id is a healthy voter that no pending node is to replace.
func (a *app) isWhole(ctx context.Context, c clusterClient, id string) bool {
	ctx, cancel := a.within(ctx, 0)
	defer cancel()
	view, err := a.askCluster(ctx, c)
	named := func(m client.Member) bool { return m.ID == id }
	at := slices.IndexFunc(view.Members, named)
	return err == nil && at >= 0 && view.Members[at].Healthy && view.Members[at].Role != "learner" && !slices.ContainsFunc(view.Pending, named)
}

func (a *app) memberTransferCommand() *cobra.Command {
	return &cobra.Command{
		Use:     "transfer [NODE]",
		Short:   "Make a voter the leader",
		Long:    "Make a voter the leader; without NODE, one that is healthy and does not lead yet.",
		Example: "  leasenode member transfer n2",
		Args:    arguments{what: "NODE", max: 1}.check,
		RunE: a.action(func(ctx context.Context, args []string) error {
			return a.withCluster(func(c clusterClient) error {
				id, err := a.successor(ctx, c, args)
				if err != nil {
					return err
				}
				if err := a.changeMember(ctx, c, lease.MemberChange{Action: lease.MemberTransfer, ID: id}); err != nil {
					return err
				}
				return a.showChanged(ctx, c)
			})
		}),
	}
}

// successor returns who is to lead: who is named, else a healthy follower.
func (a *app) successor(ctx context.Context, c clusterClient, args []string) (string, error) {
	if len(args) > 0 {
		return args[0], nil
	}
	ctx, cancel := a.within(ctx, 0)
	defer cancel()
	view, err := a.askCluster(ctx, c)
	if err != nil {
		return "", &readError{err}
	}
	i := slices.IndexFunc(view.Members, func(m client.Member) bool { return m.Healthy && m.Role == "follower" })
	if i < 0 {
		return "", errors.New("no follower is healthy: nobody can take over the leadership")
	}
	return view.Members[i].ID, nil
}

// changeMember makes one change within --timeout.
func (a *app) changeMember(ctx context.Context, c clusterClient, change lease.MemberChange) error {
	ctx, cancel := a.within(ctx, 0)
	defer cancel()
	return c.ChangeMember(ctx, change)
}
