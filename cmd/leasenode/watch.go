package main

import (
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/lease"
)

// A watch is a stream of updates from the cluster. Most updates carry events, such as a grant. With --sync, the
// stream begins with a "listing" of the current leases, which can span several updates: the first has Reset set,
// and the last Synced. The listing is repeated if the watch has missed events.
//
// In this file, app.updates reads the stream, watchListing.lines turns each update into lines, and printWatchLines
// (watch_output.go) prints each as a table row or as JSON.

func (a *app) watchCommand() *cobra.Command {
	var req lease.WatchRequest
	var key, after string
	cmd := &cobra.Command{
		Use:   "watch",
		Short: "Stream lease events",
		Long: `Print each acquire, release, forget and expiry in log order, for all keys or those with
--prefix, until interrupted. TIME is the leader's wall clock in your time zone, and LEFT is
the remaining TTL at that time. A SESSION extends its leases without further events.

If a node fails, the watch resumes on another. Nodes retain only recent events: if some
were missed, the watch fails or, with --sync, lists the held keys again.

With -o json, each line is an object. Pass its "position" to --after to resume on any node.`,
		Example: `  leasenode watch
  leasenode watch --prefix orders/ --sync
  leasenode watch --key orders/7 --renewals -o json`,
		Args: noArguments,
	}

	flags := cmd.Flags()
	flags.BoolVar(&req.Renewals, "renewals", false, "include renewals, except those of sessions")
	flags.BoolVar(&req.Sync, "sync", false, "list the held keys first")
	flags.StringVar(&req.Prefix, "prefix", "", "watch only keys with this prefix")
	flags.StringVar(&key, "key", "", "watch a single key")
	flags.StringVar(&after, "after", "", "resume after this position")

	cmd.RunE = a.action(func(ctx context.Context, _ []string) (err error) {
		req.Key = key
		req.Selection = lease.HeldOnly
		if after != "" {
			req.After, err = lease.ParsePosition(after)
			if err != nil {
				return err
			}
		}
		return a.watch(ctx, req)
	})
	return cmd
}

// errNotStarted cancels a watch that has not started within --timeout.
var errNotStarted = errors.New("timed out starting the watch")

// watchOutageDelay is how long a watch can be silent before an outage is reported. Nodes send an
// update every 4s.
const watchOutageDelay = 7 * time.Second

// watch prints updates until ctx ends, which is not a failure.
func (a *app) watch(ctx context.Context, req lease.WatchRequest) error {
	if err := protocol.ValidateWatch(req); err != nil {
		return err
	}
	return a.withCluster(func(c clusterClient) error {
		listed := watchListing{}
		started := false
		for u, err := range a.updates(ctx, c, req) {
			if err != nil {
				return &readError{err}
			}
			if !started {
				started = true
				if err := a.printWatchHeader(); err != nil {
					return err
				}
			}
			if err := a.printWatchLines(listed.lines(u)); err != nil {
				return err
			}
		}
		return nil
	})
}

// updates streams a watch and reports outages to the user. Canceling ctx stops it without an error.
func (a *app) updates(
	ctx context.Context,
	c lease.Watcher,
	req lease.WatchRequest,
) iter.Seq2[lease.WatchUpdate, error] {
	return func(yield func(lease.WatchUpdate, error) bool) {
		ctx, cancel := context.WithCancelCause(ctx)
		defer cancel(nil)
		startTimeout := time.AfterFunc(a.timeout, func() { cancel(errNotStarted) })
		defer startTimeout.Stop()
		outage := outageTimer{report: func() {
			a.notice("leasenode: the cluster has not responded for %s (tried %s); the watch will resume automatically",
				roundedDuration(watchOutageDelay), strings.Join(a.endpoints, ", "))
		}}
		defer outage.stop()

		for u, err := range c.Watch(ctx, req) {
			startTimeout.Stop()
			wasReported := outage.stop()
			if wasReported && err == nil {
				a.notice("leasenode: the cluster is available again")
			}
			interruptedByUser := ctx.Err() != nil && !errors.Is(context.Cause(ctx), errNotStarted)
			if err != nil && interruptedByUser {
				return
			}
			if !yield(u, err) {
				return
			}
			outage.start(watchOutageDelay)
		}
	}
}

// watchListing collects the records of a listing, by key. A key that changes during the listing is sent again, so
// no key is printed until the listing is complete.
type watchListing map[string]lease.Record

// lines adds the records of u to the listing, and yields the lines to print for u.
func (l watchListing) lines(u lease.WatchUpdate) iter.Seq[watchLine] {
	return func(yield func(watchLine) bool) {
		if u.Reset {
			clear(l)
			if !yield(watchLine{kind: kindListing}) {
				return
			}
		}
		for _, r := range u.Records {
			l[r.Key] = r
		}
		if u.Synced {
			for _, key := range slices.Sorted(maps.Keys(l)) {
				if !isListedAsHeld(l[key], u.Now) {
					continue
				}
				if !yield(heldLine(l[key], u.Now)) {
					return
				}
			}
			clear(l)
			if !yield(watchLine{kind: kindSynced, at: u.Now, index: u.Position.Index, position: u.Position}) {
				return
			}
		}
		for i := range u.Events {
			if !yield(eventLine(u, i)) {
				return
			}
		}
	}
}

// isListedAsHeld reports whether a record of a listing is held. A session extends its leases without updating their
// records, so a record with a session may only look expired.
func isListedAsHeld(r lease.Record, now lease.Instant) bool {
	return r.Session != 0 || !r.ExpiredAt(now)
}

func heldLine(r lease.Record, now lease.Instant) watchLine {
	return watchLine{kind: kindHeld, record: r, left: max(0, r.LeaseUntil.Sub(now))}
}

// eventLine returns the line for event i of u.
func eventLine(u lease.WatchUpdate, i int) watchLine {
	e := u.Events[i]
	line := watchLine{
		kind:   e.Kind.String(),
		record: e.Record,
		index:  e.Index,
		at:     e.At,
		wall:   e.Wall,
		by:     e.By,
		left:   max(0, e.Record.LeaseUntil.Sub(e.At)),
	}

	// A watch can resume only after a whole log entry, which may have several events. So only an entry's last
	// event gets a position. u has no position itself if its last entry continues in the next update.
	endsEntry := i == len(u.Events)-1 || u.Events[i+1].Index != e.Index
	if u.Position.Index > 0 && endsEntry {
		line.position = lease.Position{ClusterID: u.Position.ClusterID, Index: e.Index}
	}
	return line
}
