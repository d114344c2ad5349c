package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/proxy"
)

func (a *app) databaseListCommand() *cobra.Command {
	cmd := &cobra.Command{
		Use:   "list SERVICE[/KEY]",
		Short: "List the tenants that have a database, or the versions of one",
		Long: `List the tenants in the store, with the size of all their stored files and the time of the
newest. With -o json, each tenant is one line. For SERVICE/KEY, list the versions that
"export --at" can write.

The command asks the cluster which tenants were erased, and omits them. If the cluster is
down or lost, it warns, and may then list a tenant whose objects no proxy has deleted yet.
It fails after the list if the store has lost a tenant.`,
		Example: `  leasenode database list notes --sqlite s3://bucket/notes
  leasenode database list notes/acme --sqlite s3://bucket/notes`,
		Args: arguments{what: "SERVICE or SERVICE/KEY", min: 1, max: 1}.check,
	}
	url := storeFlag(cmd)
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		service, _, isKey := strings.Cut(args[0], "/")
		if _, err := proxy.ServiceOf(args[0]); isKey && err != nil {
			return err
		}
		store, err := proxy.OpenStore(ctx, *url, service)
		if err != nil {
			return err
		}
		defer store.Close()
		if err := store.CheckExists(ctx); err != nil {
			return err
		}
		floors := a.readFloors(ctx, store, args[0])
		if isKey {
			return a.listVersions(ctx, store, floors, args[0])
		}
		return a.listTenants(ctx, store, floors)
	})
	return cmd
}

// readFloors reads those of a service or of one key. It warns instead of failing, because a list is needed most when
// the cluster is lost.
func (a *app) readFloors(ctx context.Context, store *proxy.Store, serviceOrKey string) (floors proxy.Floors) {
	err := a.withCluster(func(c clusterClient) (err error) {
		reader := floorReader{pagedClient{c, a}}
		if strings.Contains(serviceOrKey, "/") {
			floors, err = store.ReadFloorOf(ctx, reader, serviceOrKey)
		} else {
			floors, err = store.ReadFloors(ctx, reader)
		}
		return err
	})
	if err != nil {
		a.notice("warning: the list may include erased tenants, because the cluster cannot say which those are: %v", err)
	}
	if floors.CopyOf != "" {
		a.notice("warning: this store is a copy, and may be outdated; the service uses %s", floors.CopyOf)
	}
	if floors.OtherServer != "" {
		a.notice("warning: this store may be an outdated copy, because the service uses another address: %s", floors.OtherServer)
	}
	return floors
}

// floorReader also applies [readPage] to the other requests that reading the floors takes.
type floorReader struct{ pagedClient }

func (r floorReader) Get(ctx context.Context, req lease.GetRequest) (lease.Result, error) {
	return readPage(ctx, r.app, r.clusterClient.Get, req)
}

// Watch ends after --timeout, which is enough to learn the cluster's ID.
func (r floorReader) Watch(ctx context.Context, req lease.WatchRequest) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		follow := func(ctx context.Context, req lease.WatchRequest) (none struct{}, err error) {
			for update, err := range r.clusterClient.Watch(ctx, req) {
				if err != nil || !yield(update, nil) {
					return none, err
				}
			}
			return none, context.Cause(ctx)
		}
		if _, err := readPage(ctx, r.app, follow, req); err != nil {
			yield(lease.WatchUpdate{}, err)
		}
	}
}

// listTenants prints each tenant as soon as it is known, so the columns have fixed widths.
func (a *app) listTenants(ctx context.Context, store *proxy.Store, floors proxy.Floors) error {
	const row = "%-40s  %14v  %s\n"
	if a.output.value != "json" {
		fmt.Fprintf(a.stdout, row, "KEY", "STORED BYTES", "LAST WRITE")
	}
	absent, err := store.List(ctx, floors, func(t proxy.Summary) error {
		return a.show(t, func(w io.Writer) { fmt.Fprintf(w, row, t.Key, t.Bytes, t.LastWrite.Format(time.RFC3339)) })
	})
	if err == nil && len(absent) > 0 {
		return fmt.Errorf("the list is incomplete, because the store has lost all objects of %d of its tenants, "+
			"such as the one whose key has the SHA-256 in %s; copy them back from a backup, or run "+
			`"leasenode database import" with the copies that replicas may have kept in $TMPDIR/leasenode-kept-*; `+
			"if there are none, erase the tenants",
			len(absent), absent[0])
	}
	return err
}

func (a *app) listVersions(ctx context.Context, store *proxy.Store, floors proxy.Floors, key string) error {
	versions, err := store.Versions(ctx, floors, key)
	if len(versions) == 0 && err != nil {
		return err
	}
	rows := [][]string{{"VERSION", "WRITTEN"}}
	for _, v := range versions {
		row := []string{v.Version.String(), v.Time.Format("2006-01-02T15:04:05.000Z")}
		if v.Stray {
			row = append(row, "stray")
		}
		rows = append(rows, row)
	}
	return errors.Join(a.show(map[string]any{"versions": versions}, func(w io.Writer) { writeColumns(w, rows) }), err)
}
