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
		Short: "Check node liveness or readiness",
		Long: `Check that each node in --endpoints responds. This does not depend on the other nodes, so
it is safe to use as a liveness probe.

With --ready, also check that each node is in contact with a leader, has disk space and is
caught up. Use this for readiness probes and rolling restarts.

In a probe, list only the node's own address, and allow at least --timeout.

Exit codes: 0 all nodes pass; 5 at least one fails (the result is still printed).`,
		Example: `  leasenode health --endpoints 127.0.0.1:7201
  leasenode health --endpoints 127.0.0.1:7201 --ready --timeout 1s`,
		Args: noArguments,
		RunE: a.action(func(ctx context.Context, _ []string) error {
			if err := a.checkEndpoints(); err != nil {
				return err
			}
			result := healthJSON{Nodes: a.queryHealth(ctx)}
			if err := a.show(result, func(w io.Writer) { printHealth(w, result) }); err != nil {
				return err
			}
			for _, n := range result.Nodes {
				if !n.Alive || (ready && !n.Ready) {
					return &exitError{code: exitUnavailable}
				}
			}
			return nil
		}),
	}
	cmd.Flags().BoolVar(&ready, "ready", false, "also require readiness")
	return cmd
}

type healthJSON struct {
	Nodes []nodeHealthJSON `json:"nodes"`
}

type nodeHealthJSON struct {
	Endpoint string `json:"endpoint"`
	Alive    bool   `json:"alive"`
	Ready    bool   `json:"ready"`
	// Problem explains why the node is not alive or not ready.
	Problem string `json:"problem"`
}

// queryHealth queries all endpoints concurrently, and returns the results in order.
func (a *app) queryHealth(ctx context.Context) []nodeHealthJSON {
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	nodes := make([]nodeHealthJSON, len(a.endpoints))
	var queries sync.WaitGroup
	for i, endpoint := range a.endpoints {
		queries.Go(func() {
			health, err := a.queryEndpointHealth(ctx, endpoint)
			nodes[i] = nodeHealthJSON{Endpoint: endpoint, Alive: err == nil, Ready: health.Ready}
			switch {
			case err != nil:
				nodes[i].Problem = strings.TrimPrefix((&readError{err}).Error(), "health: ")
			case !health.Ready:
				nodes[i].Problem = cmp.Or(health.Problem, "not ready")
			}
		})
	}
	queries.Wait()
	return nodes
}

func (a *app) queryEndpointHealth(ctx context.Context, endpoint string) (client.Health, error) {
	c, err := a.connect([]string{endpoint})
	if err != nil {
		return client.Health{}, err
	}
	defer func() { _ = c.Close() }()
	return c.Health(ctx)
}

func printHealth(w io.Writer, result healthJSON) {
	rows := [][]string{{"ENDPOINT", "ALIVE", "READY", "PROBLEM"}}
	for _, n := range result.Nodes {
		rows = append(rows, []string{n.Endpoint, yesOrNo(n.Alive), yesOrNo(n.Ready), orDash(n.Problem)})
	}
	writeColumns(w, rows)
}

func yesOrNo(yes bool) string {
	if yes {
		return "yes"
	}
	return "no"
}
