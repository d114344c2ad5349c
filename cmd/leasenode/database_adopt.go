package main

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/proxy"
)

var errNotConfirmed = errors.New(`nothing was changed; to confirm, type "yes", or add --yes`)

func (a *app) databaseAdoptCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "adopt SERVICE",
		Short: "Bind a store and the cluster to each other",
		Long: `Make --sqlite the store of SERVICE in this cluster. Run it after you have moved the store,
restored the cluster from a backup, or replaced the cluster. A store and a cluster that are
both unused need no adoption. For a bucket, set the AWS_ENDPOINT_URL that the proxies will use.

The command says what it will change, and asks for confirmation. It then deposes the proxies
that use this store with another cluster, or this cluster with another store. Once it has
returned, they acknowledge no more writes, and exit. That takes about ten seconds.

It leaves moved.json in the store that it replaces, so that an export from there fails
instead of writing old data. It warns if it cannot.

It fails if the former store has gained data meanwhile, which you can then copy. It deletes
no data, and is safe to retry. If it fails or is interrupted, no proxy starts until you do.`,
		Example: `  leasenode database adopt notes --sqlite s3://bucket/notes`,
		Args:    arguments{what: "SERVICE", min: 1, max: 1}.check,
	}
	url := storeFlag(cmd)
	confirmed := cmd.Flags().Bool("yes", false, "do not ask for confirmation")
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		store, err := proxy.OpenStore(ctx, *url, args[0])
		if err != nil {
			return err
		}
		defer store.Close()
		return a.withCluster(func(c clusterClient) error {
			ttl, err := a.ownTTL(ctx, c)
			if err != nil {
				return err
			}
			store.LimitTTL(ttl)
			adoption, err := store.Adopt(ctx, pagedClient{c, a}, func(planned proxy.Adoption) error {
				a.notice("%s", describeAdoption(planned))
				if !*confirmed && !a.askToConfirm(ctx) {
					return errNotConfirmed
				}
				a.noteHoldOff(ctx, c)
				return nil
			})
			if err != nil {
				return err
			}
			if adoption.NotMarked != "" {
				a.notice("warning: %s is not marked as replaced, so an export from it can still succeed with old data: %s",
					adoption.Former(), adoption.NotMarked)
			}
			return a.show(adoption, func(w io.Writer) {
				state := "now"
				if adoption.AlreadyBound {
					state = "already"
				}
				fmt.Fprintf(w, "%s is %s bound to cluster %s\n", quote.Cell(adoption.Store), state, adoption.Cluster)
			})
		})
	})
	return cmd
}

func describeAdoption(a proxy.Adoption) string {
	store := a.Store
	if a.Server != "" {
		store += " on " + a.Server
	}
	lines := []string{fmt.Sprintf("This binds %s to cluster %s.", store, a.Cluster)}
	add := func(applies bool, format string, args ...any) {
		if applies {
			lines = append(lines, "  - "+fmt.Sprintf(format, args...))
		}
	}
	add(a.Tenants > 0, "Tenants in the store: %d.", a.Tenants)
	add(a.Tenants == 0, "The store has no tenants, so EVERY TENANT STARTS EMPTY.")
	add(len(a.Incomplete) > 0, "OBJECTS ARE MISSING for %s, which will not start.", someOf(a.Incomplete))
	add(a.FormerCluster != "", "It deposes cluster %s: its proxies on this store exit.", a.FormerCluster)
	add(a.FormerStore != "", "It replaces the store %s: this cluster's proxies on it exit.", a.Former())
	add(a.FormerStore != "" && !a.FormerStoreRead, "That store cannot be read, so it may have more data.")
	add(a.FormerStoreRead && len(a.Behind) == 0, "That store has no other data.")
	add(len(a.Behind) > 0, "That store has MORE DATA, which is left behind, for %s.", someOf(a.Behind))
	add(a.Owners > 0, "Tenants that are in use, and whose owners are evicted: %d.", a.Owners)
	if a.KeepsEpochs {
		add(len(a.Forgotten) > 0, "The cluster has forgotten data that the store has. It will be ERASED for %s.",
			someOf(a.Forgotten))
	} else {
		add(len(a.Forgotten) > 0, `The cluster's earlier "forget" of %s does not apply to this store.`, someOf(a.Forgotten))
	}
	return strings.Join(lines, "\n")
}

// someOf names the first few keys.
func someOf(keys []string) string {
	const shown = 3
	if len(keys) <= shown {
		return strings.Join(keys, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(keys[:shown], ", "), len(keys)-shown)
}

// askToConfirm reports whether the next line of standard input is "yes".
func (a *app) askToConfirm(ctx context.Context) bool {
	if a.stdin == nil {
		return false
	}
	a.notice(`Type "yes" to continue.`)
	answer := make(chan string, 1)
	go func() { // a read cannot be canceled, so this may last until the process exits
		line, _ := bufio.NewReader(a.stdin).ReadString('\n')
		answer <- strings.TrimSpace(strings.TrimPrefix(line, "\ufeff")) // PowerShell can send a byte order mark
	}()
	select {
	case line := <-answer:
		return line == "yes"
	case <-ctx.Done():
		return false
	}
}

// noteHoldOff explains the wait at a cluster that was just restored.
func (a *app) noteHoldOff(ctx context.Context, c clusterClient) {
	ctx, cancel := a.withTimeout(ctx)
	defer cancel()
	if status, err := c.Status(ctx); err == nil && status.Restoring {
		a.notice("waiting until the restored cluster grants leases; its hold-off has %s left", roundedDuration(status.HoldOff))
	}
}
