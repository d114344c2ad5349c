package main

import (
	"bufio"
	"fmt"
	"io"
	"iter"
	"strconv"
	"strings"
	"time"

	"github.com/leasenode/leasenode/internal/base/quote"
	"github.com/leasenode/leasenode/lease"
)

// This file prints the lines of "leasenode watch", as table rows or as JSON. Most lines are events, such as a
// grant. With --sync, they follow a "listing" of the keys that are currently held.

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

// printWatchLines prints the lines of one update, with few writes, and keeps none back.
func (a *app) printWatchLines(lines iter.Seq[watchLine]) error {
	out := bufio.NewWriter(a.stdout)
	for line := range lines {
		if err := a.printWatchLine(out, line); err != nil {
			return err
		}
	}
	if err := out.Flush(); err != nil {
		return fmt.Errorf("write output: %w", err)
	}
	return nil
}

func (a *app) printWatchLine(out io.Writer, l watchLine) error {
	return a.showOn(out, l.json(), func(w io.Writer) {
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
