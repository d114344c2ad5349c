package main

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/holder"
	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/proxy"
)

func (a *app) databaseCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "database",
		Short: "Export and import the SQLite database of a tenant",
		Long: `Export and import the databases that "leasenode proxy --sqlite" keeps. To erase one, use
"leasenode forget --evict".

See docs/guides/sqlite.md.`,
		Example: `  leasenode database export notes/acme acme.db --sqlite s3://bucket/notes --at 24h
  leasenode database import notes/acme acme.db --sqlite s3://bucket/notes`,
		Args: noArguments,
		RunE: func(cmd *cobra.Command, _ []string) error { return cmd.Help() },
	}
	cmd.AddCommand(a.databaseExportCommand(), a.databaseImportCommand())
	return cmd
}

// transfer is an export or an import.
type transfer struct {
	store *proxy.Store
	key   string // the tenant, as SERVICE/KEY
	path  string // the local SQLite file
}

// defineTransfer completes cmd with what export and import share: the two arguments, --sqlite, and a RunE that
// opens the store and calls run.
func (a *app) defineTransfer(cmd *cobra.Command, run func(context.Context, transfer) error) {
	url := cmd.Flags().String("sqlite", "", "the service's store: a directory, or s3://BUCKET/PREFIX")
	markRequired(cmd, "sqlite")
	cmd.Args = arguments{what: "SERVICE/KEY and a FILE", min: 2, max: 2}.check
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		store, err := proxy.OpenStore(ctx, *url, args[0])
		if err != nil {
			return err
		}
		defer store.Close()
		return run(ctx, transfer{store: store, key: args[0], path: args[1]})
	})
}

func (a *app) databaseExportCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "export SERVICE/KEY FILE",
		Short: "Write a tenant's database to a SQLite file",
		Long: `Write a tenant's database to FILE, which must not exist. It has every write that was
acknowledged before the command began. The command reads only the store, so the tenant
can be in use, and the cluster can be down.

With --at, FILE is the newest retained version that is not later than that time. The
output says when that version was written.`,
		Example: `  leasenode database export notes/acme acme.db --sqlite s3://bucket/notes
  leasenode database export notes/acme acme.db --sqlite /mnt/notes --at 2027-01-15T09:30:00Z`,
	}
	at := cmd.Flags().String("at", "", "an earlier time: RFC 3339, or a duration before now such as 24h")
	a.defineTransfer(cmd, func(ctx context.Context, t transfer) error {
		when, err := parsePastTime(*at)
		if err != nil {
			return err
		}
		result, err := proxy.Export(ctx, t.store, proxy.ExportRequest{Key: t.key, Path: t.path, At: when})
		if err != nil {
			return err
		}
		return a.show(result, func(w io.Writer) {
			fmt.Fprintf(w, "exported %s to %s: written at %s, from %s\n",
				quote.Cell(t.key), quote.Cell(t.path), result.Time.Format(time.RFC3339Nano), quote.Cell(result.Replica))
		})
	})
	return cmd
}

// parsePastTime parses the value of --at. It returns the zero time for "".
func parsePastTime(text string) (time.Time, error) {
	if ago, err := time.ParseDuration(text); err == nil && ago >= 0 {
		return time.Now().Add(-ago), nil
	}
	at, err := time.Parse(time.RFC3339, text)
	if err != nil && text != "" {
		return at, usagef("invalid --at %q: must be a time such as 2027-01-15T09:30:00Z, or a duration such as 24h",
			text)
	}
	return at, nil
}

func (a *app) databaseImportCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "import SERVICE/KEY FILE",
		Short: "Replace a tenant's database with a SQLite file",
		Long: `Make FILE the database of a new or existing tenant. To be able to undo that, export the
tenant first: the replaced database becomes an earlier version, but may not be retained.

The command checks FILE, evicts the tenant's owner if it has one, and holds the key during
the upload. Requests in progress are cut, and new ones wait. It is safe to retry.`,
		Example: `  leasenode database import notes/acme acme.db --sqlite s3://bucket/notes`,
	}
	a.defineTransfer(cmd, func(ctx context.Context, t transfer) error {
		return a.withCluster(func(c clusterClient) error { return a.importDatabase(ctx, c, t) })
	})
	return cmd
}

// importDatabase checks the file, takes the tenant from its owner, and uploads the file under the new lease.
func (a *app) importDatabase(ctx context.Context, c clusterClient, t transfer) error {
	snapshot, err := proxy.NewSnapshot(ctx, t.path)
	if err != nil {
		return err
	}
	defer snapshot.Close()
	// The cluster records which store each service uses. Register fails if --sqlite names another.
	registering, cancel := a.withTimeout(ctx)
	defer cancel()
	if err := t.store.Register(registering, c); err != nil {
		return err
	}
	t.key, err = proxy.ImportKey(registering, c, t.key)
	if err != nil {
		return err
	}
	return a.takeOver(ctx, c, t.key, func(l *holder.Lease) error {
		if err := t.store.Import(ctx, l, snapshot); err != nil {
			return err
		}
		return a.show(map[string]uint64{"epoch": l.Epoch()}, func(w io.Writer) {
			fmt.Fprintf(w, "imported %s from %s: epoch %d\n", quote.Cell(t.key), quote.Cell(t.path), l.Epoch())
		})
	})
}
