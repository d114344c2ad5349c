package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

// A watch is a stream of updates from the cluster. Most updates carry events, such as a grant. With --sync, the
// stream begins with a "listing" of the current leases, which can span several updates: the first has Reset set,
// and the last Synced. The listing is repeated if the watch has missed events.
//
// In this file, app.updates reads the stream, watchListing.lines turns each update into lines, and printWatchLine
// prints each as a table row or as JSON.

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
	if err := req.Validate(); err != nil {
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
			for line := range listed.lines(u) {
				if err := a.printWatchLine(line); err != nil {
					return err
				}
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
			// If ctx has ended for another reason than the start timeout, the user has interrupted the watch.
			if err != nil && ctx.Err() != nil && !errors.Is(context.Cause(ctx), errNotStarted) {
				return
			}
			if !yield(u, err) {
				return
			}
			outage.start(watchOutageDelay)
		}
	}
}

// watchLine is a line of the output. Its kind is that of an event, or one of the kinds below.
type watchLine struct {
	kind     string
	record   lease.Record
	index    uint64         // of the Raft log entry; 0 for a key of a listing
	at       lease.Instant  // the time on the cluster clock
	wall     time.Time      // the same time on the leader's wall clock; zero if unknown
	left     time.Duration  // remaining TTL at that time
	by       string         // actor of an evict or retire, if known
	position lease.Position // where --after can resume after this line; zero if it cannot
}

// Kinds of lines that are not events.
const (
	kindListing = "listing" // starts a listing of held keys, which supersedes previous lines
	kindHeld    = "held"    // a key of the list
	kindSynced  = "synced"  // the list is complete
)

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
				r := l[key]
				// A session extends its leases without updating their records, so such a record may only look
				// expired.
				held := r.Session != 0 || !r.ExpiredAt(u.Now)
				if !held {
					continue
				}
				if !yield(watchLine{kind: kindHeld, record: r, left: max(0, r.LeaseUntil.Sub(u.Now))}) {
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

type eventJSON struct {
	Index            uint64            `json:"index"`
	Event            string            `json:"event"`
	Key              string            `json:"key"`
	Owner            string            `json:"owner"`
	Epoch            uint64            `json:"epoch"`
	Session          lease.SessionID   `json:"session,omitempty"`
	AtMS             int64             `json:"at_ms"`
	LeaseUntilMS     int64             `json:"lease_until_ms"`
	ForgottenAtEpoch uint64            `json:"forgotten_at_epoch"`
	Attributes       map[string]string `json:"attributes"`
	RemainingMS      int64             `json:"remaining_ms"`
	WallTime         string            `json:"wall_time,omitempty"`
	By               string            `json:"by,omitempty"`
	Position         string            `json:"position,omitempty"`
}

type listingJSON struct {
	Event    string `json:"event"`
	Index    uint64 `json:"index,omitempty"`
	AtMS     int64  `json:"at_ms,omitempty"`
	Position string `json:"position,omitempty"`
}

func (l watchLine) json() any {
	position := ""
	if l.position != (lease.Position{}) {
		position = l.position.String()
	}
	if l.record.Key == "" { // the line marks the start or the end of a listing
		return listingJSON{Event: l.kind, Index: l.index, AtMS: l.at.Millis(), Position: position}
	}

	r := recordOf(l.record, l.left)
	wall := ""
	if !l.wall.IsZero() {
		wall = l.wall.UTC().Format(wallTimeLayout)
	}
	return eventJSON{
		Index:            l.index,
		Event:            l.kind,
		Key:              r.Key,
		Owner:            r.Owner,
		Epoch:            r.Epoch,
		Session:          r.Session,
		AtMS:             l.at.Millis(),
		LeaseUntilMS:     r.LeaseUntilMS,
		ForgottenAtEpoch: r.ForgottenAtEpoch,
		Attributes:       r.Attributes,
		RemainingMS:      r.RemainingMS,
		WallTime:         wall,
		By:               l.by,
		Position:         position,
	}
}

// printWatchLine prints a line immediately.
func (a *app) printWatchLine(l watchLine) error {
	return a.show(l.json(), func(w io.Writer) {
		switch l.kind {
		case kindListing:
			fmt.Fprintln(w, "held now:")
		case kindSynced:
			fmt.Fprintln(w, "end of the list; changes follow:")
		default:
			writeWatchRow(w, l.row(a.zone))
		}
	})
}

// row returns the table row of an event or a held key, with the time in a zone.
func (l watchLine) row(zone *time.Location) watchRow {
	r := l.record
	row := watchRow{
		time:       "-",
		index:      "-",
		event:      l.kind,
		key:        quote.Cell(r.Key),
		owner:      quote.Cell(r.Owner),
		epoch:      strconv.FormatUint(r.Epoch, 10),
		session:    sessionText(r.Session),
		left:       "-",
		attributes: attributesText(r.Attributes),
	}
	if !l.wall.IsZero() {
		row.time = l.wall.In(zone).Format(time.DateTime)
	}
	if l.index > 0 {
		row.index = strconv.FormatUint(l.index, 10)
	}
	if l.left > 0 {
		row.left = roundedDuration(l.left)
	}
	return row
}

// watchRow has the cells of a table row.
type watchRow struct {
	time, index, event, key, owner, epoch, session, left, attributes string
}

// printWatchHeader prints the table header.
func (a *app) printWatchHeader() error {
	if a.output.value == "json" {
		return nil
	}
	return a.show(nil, func(w io.Writer) {
		writeWatchRow(w, watchRow{"TIME", "INDEX", "EVENT", "KEY", "OWNER", "EPOCH", "SESSION", "LEFT", "ATTRIBUTES"})
	})
}

// writeWatchRow writes a row with fixed column widths, since later rows are unknown. A wider
// cell shifts the rest of its row.
func writeWatchRow(w io.Writer, r watchRow) {
	row := fmt.Sprintf("%-19s  %-7s  %-9s  %-20s  %-16s  %-5s  %-7s  %-6s  %s",
		r.time, r.index, r.event, r.key, r.owner, r.epoch, r.session, r.left, r.attributes)
	fmt.Fprintln(w, strings.TrimRight(row, " "))
}
