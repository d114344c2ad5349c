package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"path/filepath"
	"slices"
	"sync"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/cmd/leasenode/internal/devcluster"
)

// This file has "dev restart" and "dev add". They find the running "leasenode dev" through --data-dir, and ask it
// to start a node.

func (a *app) devRestartCommand(plan *devcluster.Plan) *cobra.Command {
	return &cobra.Command{
		Use:   "restart NODE...",
		Short: "Restart nodes of the dev cluster",
		Long: `Restart nodes of the dev cluster in --data-dir, and wait until they are healthy. Running
nodes are stopped gracefully first. If quorum is lost, list enough nodes to restore it.
The restart continues even if --timeout expires.`,
		Example: `  leasenode dev restart n2
  leasenode dev restart n2 n3
  leasenode dev restart n2 --data-dir /tmp/five`,
		Args: arguments{what: "NODE", min: 1}.check,
		// Shell completion offers the nodes that are not on the command line yet.
		ValidArgsFunction: func(cmd *cobra.Command, given []string, _ string) ([]string, cobra.ShellCompDirective) {
			dir := plan.Dir
			if value, ok := lookupEnv(a.env, envName("data-dir")); ok && !cmd.Flags().Changed("data-dir") {
				dir = value
			}
			var ids []string
			nodes, _ := devcluster.NodeDirs(dir) // completion cannot report errors
			for _, node := range nodes {
				if id := filepath.Base(node); !slices.Contains(given, id) {
					ids = append(ids, id)
				}
			}
			return ids, cobra.ShellCompDirectiveNoFileComp
		},
		RunE: a.action(func(ctx context.Context, args []string) error { return a.devRestart(ctx, plan.Dir, args) }),
	}
}

func (a *app) devAddCommand(plan *devcluster.Plan) *cobra.Command {
	return &cobra.Command{
		Use:   "add",
		Short: "Start an additional node for the dev cluster",
		Long: `Start an additional node for the dev cluster in --data-dir, and wait until it is pending.
Then add it with "leasenode member add". A node removed with "leasenode member remove"
exits and is not started again.`,
		Example: `  leasenode dev add
  leasenode member add n4
  leasenode member remove n1`,
		Args: noArguments,
		RunE: a.action(func(ctx context.Context, _ []string) error {
			added, err := devcluster.Add(ctx, plan.Dir, a.timeoutOr(devcluster.RestartTimeout))
			if err != nil {
				return err
			}
			return a.show(startedJSON{ID: added.ID, PID: added.PID}, func(w io.Writer) {
				command := a.commandLine(withEndpoints([]string{"member", "add", added.ID}, added.Endpoints)...)
				fmt.Fprintf(w, "started %s: process %d; to add it: %s\n", added.ID, added.PID, command)
			})
		}),
	}
}

// startedJSON is the output line for a started or restarted node.
type startedJSON struct {
	ID  string `json:"id"`
	PID int    `json:"pid"`
}

// devRestart restarts nodes concurrently, because one may need the others to become healthy. It
// fails if any does not.
func (a *app) devRestart(ctx context.Context, dir string, ids []string) error {
	ids = slices.Compact(slices.Sorted(slices.Values(ids))) // removes duplicates
	pids := make([]int, len(ids))
	errs := make([]error, len(ids))
	var restarting sync.WaitGroup
	for i, id := range ids {
		restarting.Go(func() {
			pids[i], errs[i] = devcluster.Restart(ctx, dir, id, a.timeoutOr(devcluster.RestartTimeout))
		})
	}
	restarting.Wait()
	for i, id := range ids {
		if errs[i] != nil {
			continue
		}
		err := a.show(startedJSON{ID: id, PID: pids[i]}, func(w io.Writer) {
			fmt.Fprintf(w, "restarted %s: process %d\n", id, pids[i])
		})
		if err != nil {
			return err
		}
	}
	return errors.Join(errs...)
}
