package main

import (
	"cmp"
	"context"
	"io"
	"strings"
	"sync"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/holder/client"
)

func (a *app) healthCommand() *cobra.Command {
	var ready bool
	cmd := &cobra.Command{
		Use:   "health",
		Short: "Check whether nodes are alive, or ready, for probes",
		Long: `Check whether each node of --endpoints is alive: it answers. This needs neither a leader
nor the other nodes, so a probe that restarts nodes can rely on it.

With --ready, check whether each is also ready: it is in contact with a leader, has disk
space, and keeps up with the cluster. PROBLEM says why it is not. Use it to decide whether
a node gets requests, and whether the next one can be restarted.

For a probe, name the node's own address only, and give the probe as much time as
--timeout.

Exit codes: 0 if all are; 5 if one is not, with the result on standard output.`,
		Example: `  leasenode health --endpoints 127.0.0.1:7201
  leasenode health --endpoints 127.0.0.1:7201 --ready --timeout 1s`,
		Args: noArguments,
		RunE: a.action(func(ctx context.Context, _ []string) error {
			if err := a.checkEndpoints(); err != nil {
				return err
			}
			result := healthJSON{Nodes: a.askHealth(ctx)}
			if err := a.show(result, func(w io.Writer) { printHealth(w, result) }); err != nil {
				return err
			}
			for _, n := range result.Nodes {
				if !n.Alive || ready && !n.Ready {
					return &exitError{code: exitUnavailable}
				}
			}
			return nil
		}),
	}
	cmd.Flags().BoolVar(&ready, "ready", false, "fail also if a node is alive, but not ready")
	return cmd
}

type healthJSON struct {
	Nodes []nodeHealthJSON `json:"nodes"`
}

type nodeHealthJSON struct {
	Endpoint string `json:"endpoint"`
	Alive    bool   `json:"alive"`
	Ready    bool   `json:"ready"`
	// Problem says why the node is not alive or not ready; empty if it is both.
	Problem string `json:"problem"`
}

// askHealth asks all endpoints at the same time, and returns what each is, in their order.
func (a *app) askHealth(ctx context.Context) []nodeHealthJSON {
	ctx, cancel := a.within(ctx, 0)
	defer cancel()
	nodes := make([]nodeHealthJSON, len(a.endpoints))
	var asked sync.WaitGroup
	for i, endpoint := range a.endpoints {
		asked.Go(func() {
			health, err := a.askEndpointHealth(ctx, endpoint)
			nodes[i] = nodeHealthJSON{Endpoint: endpoint, Alive: err == nil, Ready: health.Ready}
			switch {
			case err != nil:
				nodes[i].Problem = strings.TrimPrefix((&readError{err}).Error(), "health: ")
			case !health.Ready:
				nodes[i].Problem = cmp.Or(health.Problem, "not ready")
			}
		})
	}
	asked.Wait()
	return nodes
}

func (a *app) askEndpointHealth(ctx context.Context, endpoint string) (client.Health, error) {
	c, err := a.connect([]string{endpoint})
	if err != nil {
		return client.Health{}, err
	}
	// What was heard was heard, whatever closing says.
	defer func() { _ = c.Close() }()
	return c.Health(ctx)
}

func printHealth(w io.Writer, result healthJSON) {
	rows := [][]string{{"ENDPOINT", "ALIVE", "READY", "PROBLEM"}}
	for _, n := range result.Nodes {
		rows = append(rows, []string{n.Endpoint, yesOrNo(n.Alive), yesOrNo(n.Ready), orDash(n.Problem)})
	}
	columns(w, rows)
}

func yesOrNo(yes bool) string {
	if yes {
		return "yes"
	}
	return "no"
}
