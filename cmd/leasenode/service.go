package main

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/holder/ondemand"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy"
)

func (a *app) serviceCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "service",
		Short: "Show the replicas of a service, and move its keys",
		Long: `Show the replicas of a service that "leasenode proxy" runs, and move keys between them.

The commands need only the cluster, and the permissions of a replica.`,
		Example: `  leasenode service status web
  leasenode service move web/main --to 10.0.0.2:8080`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(a.serviceStatusCommand(), a.serviceMoveCommand())
	return cmd
}

func (a *app) serviceStatusCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "status NAME",
		Short: "Show the replicas of a service",
		Long: `Show each replica's address, health, priority and number of keys. With --key main, also show
which replica leads, and when a failback is due.

A replica that has lost its host stays listed for up to its --ttl.
The command fails if the service has no replica.`,
		Example: `  leasenode service status web
  leasenode service status web -o json | jq -r '.replicas[] | select(.leads) | .address'`,
		Args: arguments{what: "NAME", min: 1, max: 1}.check,
		RunE: a.action(func(ctx context.Context, args []string) error {
			return a.withCluster(func(c clusterClient) error { return a.serviceStatus(ctx, c, args[0]) })
		}),
	}
}

type serviceJSON struct {
	Service  string        `json:"service"`
	Replicas []replicaJSON `json:"replicas"`
}

type replicaJSON struct {
	Address           string `json:"address"`
	Owner             string `json:"owner"`
	Health            string `json:"health"`
	Accepting         bool   `json:"accepting"`
	Keys              int    `json:"keys"`
	Priority          int    `json:"priority"`
	PrioritySuspended bool   `json:"priority_suspended"`
	Leads             bool   `json:"leads"`
	FailbackInMS      *int64 `json:"failback_in_ms"`
}

func (a *app) serviceStatus(ctx context.Context, c clusterClient, service string) error {
	inspecting, cancel := a.withTimeout(ctx)
	defer cancel()
	replicas, err := ondemand.Inspect(inspecting, c, service)
	if err != nil {
		return &readError{err}
	}
	if len(replicas) == 0 {
		return fmt.Errorf("%q has no replica; check the name, which is the proxy's --service", service)
	}
	keys, err := a.countHeldKeys(ctx, c, service+"/")
	if err != nil {
		return &readError{err}
	}

	result := serviceJSON{Service: service}
	rows := [][]string{{"ADDRESS", "ROLE", "HEALTH", "PRIORITY", "KEYS", "FAILBACK", "OWNER"}}
	for _, r := range replicas {
		result.Replicas = append(result.Replicas, replicaAsJSON(r, keys[r.Owner]))
		rows = append(rows, replicaRow(r, keys[r.Owner]))
	}
	return a.show(result, func(w io.Writer) { writeColumns(w, rows) })
}

// countHeldKeys returns the number of leases by owner. A replica's own count includes the keys that it is about to get.
func (a *app) countHeldKeys(ctx context.Context, c clusterClient, prefix string) (map[string]int, error) {
	counts := map[string]int{}
	request := lease.ListRequest{Prefix: prefix, Selection: lease.HeldOnly, PageSize: lease.MaxPageSize}
	for {
		page, err := readPage(ctx, a, c.List, request)
		for _, result := range page.Results {
			counts[result.Record.Owner]++
		}
		if err != nil || page.NextPageToken == "" {
			return counts, err
		}
		request.PageToken = page.NextPageToken
	}
}

func replicaAsJSON(r ondemand.ReplicaInfo, keys int) replicaJSON {
	result := replicaJSON{
		Address: r.Address, Owner: r.Owner, Health: replicaHealth(r), Accepting: r.Accepting, Keys: keys,
		Priority: r.Priority, PrioritySuspended: r.Suspended, Leads: r.Leads != "",
	}
	if r.FailbackDue {
		result.FailbackInMS = new(r.FailbackIn.Milliseconds())
	}
	return result
}

func replicaRow(r ondemand.ReplicaInfo, keys int) []string {
	address, role, priority, failback := "-", "replica", strconv.Itoa(r.Priority), "-"
	if r.Address != "" {
		address = quote.Cell(r.Address)
	}
	if r.Leads != "" {
		role = "leader"
	}
	if r.Suspended {
		priority += " (suspended)"
	}
	if r.FailbackDue {
		failback = "due"
	}
	if r.FailbackIn > 0 {
		failback = "in " + (r.FailbackIn + time.Second - 1).Truncate(time.Second).String()
	}
	return []string{address, role, replicaHealth(r), priority, strconv.Itoa(keys), failback, quote.Cell(r.Owner)}
}

// replicaHealth returns what /readyz of a proxy says, unless its placement has worse news.
func replicaHealth(r ondemand.ReplicaInfo) string {
	status := struct{ Health string }{"healthy"}
	_ = json.Unmarshal([]byte(r.Status), &status) // other programs have no status, or one of their own
	switch {
	case status.Health != "healthy":
		return strings.Join(strings.Fields(status.Health), " ")
	case r.Draining:
		return "stopping"
	case r.Suspect:
		return "failing to start keys"
	case !r.Accepting:
		return "taking no keys"
	default:
		return status.Health
	}
}

func (a *app) serviceMoveCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "move SERVICE/KEY --to REPLICA",
		Short: "Hand a key to another replica",
		Long: `Hand a leader's key or a tenant to another replica, and wait until that serves it. Requests
in progress get the owner's --drain-timeout to finish. The owner then stops, and new requests
wait for the target.

The command changes nothing if the target takes no keys, or if a replica with a higher priority
would take the key back. It never evicts. It has no time limit unless --timeout is set, and is
safe to retry.`,
		Example: `  leasenode service move web/main --to 10.0.0.2:8080`,
		Args:    arguments{what: "SERVICE/KEY", min: 1, max: 1}.check,
	}
	to := cmd.Flags().String("to", "", `the target's owner or address, as "leasenode service status" shows them; the scheme is optional`)
	markRequired(cmd, "to")
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		service, err := proxy.ServiceOf(args[0])
		if err != nil {
			return err
		}
		if a.timeoutGiven {
			var cancel context.CancelFunc
			ctx, cancel = a.withTimeout(ctx)
			defer cancel()
		}
		return a.withCluster(func(c clusterClient) error {
			ttl, err := a.ownTTL(ctx, c)
			if err != nil {
				return err
			}
			guest := ondemand.Join(c, service, "leasenode service move")
			guest.SetTTL(ttl)
			defer guest.Leave()
			return a.moveKey(ctx, guest, args[0], *to)
		})
	})
	return cmd
}

type movedJSON struct {
	Key   string `json:"key"`
	From  string `json:"from"`
	To    string `json:"to"`
	Epoch uint64 `json:"epoch"`
}

func (a *app) moveKey(ctx context.Context, guest *ondemand.Guest, key, to string) error {
	_, finish := a.showProgress(ctx, "moving")
	moved, err := guest.Move(ctx, key, to)
	finish()
	if lease.CodeOf(err) == lease.CodeInvalid { // no retry would help
		return err
	}
	if err != nil {
		service, _, _ := strings.Cut(key, "/")
		status := a.suggestFor("service status", service)
		if _, refused := errors.AsType[*ondemand.RefusedMoveError](err); refused {
			return fmt.Errorf("%s was not moved: %w; see %s", quote.Cell(key), err, status)
		}
		return fmt.Errorf("the move of %s is not complete: %w; the key may still go to the target; "+
			"it is safe to retry, and %s shows the replicas", quote.Cell(key), err, status)
	}
	result := movedJSON{Key: key, Epoch: moved.Epoch}
	result.From, result.To = cmp.Or(moved.From.Address, moved.From.Owner), cmp.Or(moved.To.Address, moved.To.Owner)
	return a.show(result, func(w io.Writer) {
		if moved.From == moved.To {
			fmt.Fprintf(w, "%s is already on %s: epoch %d\n", quote.Cell(key), quote.Cell(result.To), result.Epoch)
		} else {
			fmt.Fprintf(w, "moved %s from %s to %s: epoch %d\n", quote.Cell(key), quote.Cell(result.From), quote.Cell(result.To), result.Epoch)
		}
	})
}
