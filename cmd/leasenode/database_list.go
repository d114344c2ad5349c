package main

import (
	"context"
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
		Short: "List the tenants that have a database, or the history of one",
		Long: `List the tenants in the store, with the size of all their stored files, and the times of their
last write and their next alarm. The latter is unknown while an owner that has changed the
alarms is running. With -o json, each tenant is one line.

For SERVICE/KEY, list the stored versions, and then the periods for which "export --at" is exact.
That omits the versions that are packed into history files.

With --since or --until, list each upload of that time instead, packed or not: its version,
which "export --at" takes, its size, and the bytes that the database uses afterward.
Both take a duration before now (90m), a local time (15:04, "2006-01-02 15:04") or an RFC 3339
timestamp. With -o json, each upload is one line.

The command asks the cluster which tenants were erased, and omits them. If the cluster is
down or lost, it warns, and may then list a tenant whose objects no proxy has deleted yet.
It fails after the list if the store has lost a tenant.`,
		Example: `  leasenode database list notes --sqlite s3://bucket/notes
  leasenode database list notes/acme --sqlite s3://bucket/notes
  leasenode database list notes/acme --sqlite s3://bucket/notes --since 09:20 --until 09:30`,
		Args: arguments{what: "SERVICE or SERVICE/KEY", min: 1, max: 1}.check,
	}
	url := storeFlag(cmd)
	since := cmd.Flags().String("since", "", "list a tenant's uploads from this duration or time on")
	until := cmd.Flags().String("until", "", "list a tenant's uploads up to this duration or time")
	cmd.RunE = a.action(func(ctx context.Context, args []string) error {
		service, _, isKey := strings.Cut(args[0], "/")
		if _, err := proxy.ServiceOf(args[0]); isKey && err != nil {
			return err
		}
		uploads, err := a.parseRange(*since, *until)
		if err != nil {
			return err
		}
		hasRange := *since != "" || *until != ""
		if hasRange && !isKey {
			return usagef("--since and --until need one tenant, as SERVICE/KEY")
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
		if hasRange {
			uploads.Key, uploads.Floors = args[0], floors
			return a.listUploads(ctx, store, uploads)
		}
		if isKey {
			return a.listHistory(ctx, store, floors, args[0])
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
	const row = "%-40s  %14v  %-20s  %s\n"
	if a.output.value != "json" {
		fmt.Fprintf(a.stdout, row, "KEY", "STORED BYTES", "LAST WRITE", "NEXT ALARM")
	}
	absent, err := store.List(ctx, floors, func(t proxy.Summary) error {
		lastWrite := "unknown"
		if !t.LastWrite.IsZero() {
			lastWrite = t.LastWrite.Format(time.RFC3339)
		}
		nextAlarm := "-"
		if t.AlarmsUnknown {
			nextAlarm = "unknown"
		} else if !t.NextAlarm.IsZero() {
			nextAlarm = t.NextAlarm.Format(time.RFC3339)
		}
		return a.show(t, func(w io.Writer) { fmt.Fprintf(w, row, t.Key, t.Bytes, lastWrite, nextAlarm) })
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
