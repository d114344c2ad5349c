// Package audit writes a trail: a line of JSON for each operation that a cluster has granted.
//
// [Follow] reads a watch, and begins after the position in the last line of the trail. A line with a
// position says that everything up to there is in the trail, so a trail has neither holes nor repeats,
// however often it is interrupted. If the nodes no longer keep the events that come next, it says so in
// a line of its own, a gap, and goes on with what the history still has of them.
//
// The trail costs the cluster a watch. It never delays an operation: a trail that is written too slowly
// has a gap.
//
// Start with follow.go. line.go has the lines, and file.go finds the position in a file.
// cmd/leasenode imports it. It imports lease and internal/base/quote.
package audit

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Source is the part of a cluster that a trail is made from.
type Source interface {
	lease.Watcher
	History(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error)
}

// Config says what to write, and where.
type Config struct {
	Source Source
	// Log gets whole log entries in each Write.
	Log io.Writer
	Filter
	// After is the position of the last line; zero for a trail that begins now.
	After lease.Position
	// Begin says that the trail has no line yet, though it begins after an earlier position.
	Begin bool
	// Until ends the trail with the log entry of that index; 0 for a trail without an end.
	Until uint64
	// MarkInterval is how long the trail may have no line before one says how far it reaches.
	// A trail that resumes after an old position may have a gap in which nothing happened.
	MarkInterval time.Duration
}

// Follow writes the trail until ctx ends, which is no error, or until c.Until. Other errors are those
// of the source and of the trail, and an [*lease.InvalidError] if c.After is of another cluster.
func Follow(ctx context.Context, c Config) error {
	f := follower{Config: c, reached: c.After, written: c.After, wroteAt: time.Now()}
	if c.Begin && c.After != (lease.Position{}) {
		if err := f.mark(EventBegin); err != nil {
			return err
		}
	}
	for {
		err := f.watch(ctx)
		if compacted, ok := errors.AsType[*lease.CompactedError](err); ok {
			err = f.fillGap(ctx, compacted.Oldest)
			if err == nil {
				continue
			}
		}
		if err != nil && (ctx.Err() == nil || f.failed) {
			return err
		}
		if f.filling {
			return nil
		}
		return f.markReached()
	}
}

// follower is one [Follow].
type follower struct {
	Config
	// reached is the position up to which every operation is written, and written that in the last
	// line with one.
	reached, written lease.Position
	wroteAt          time.Time
	// operations are those of log entries that are not complete.
	operations []Operation
	// failed says that a write has failed, and filling that the last lines are those of a gap, beyond
	// reached.
	failed, filling bool
	// lastGapEnd is where the latest gap ended, and margin by how many log entries it was extended.
	lastGapEnd lease.Position
	margin     uint64
}

// watch writes what a watch tells. It returns nil at the end of the trail.
func (f *follower) watch(ctx context.Context) error {
	if f.done() {
		return nil
	}
	f.operations = nil
	for u, err := range f.Source.Watch(ctx, lease.WatchRequest{Prefix: f.Prefix, Renewals: f.Renewals, After: f.reached}) {
		if err != nil {
			return err
		}
		for _, e := range u.Events {
			if o, ok := fromEvent(e); ok && !f.beyond(e.Index) {
				f.operations = append(f.operations, o)
			}
		}
		if u.Position == (lease.Position{}) {
			continue // more of the same log entry follows
		}
		if err := f.advance(u.Position); err != nil {
			return err
		}
		if f.done() {
			return nil
		}
	}
	return nil
}

// beyond reports whether the trail ends before the log entry at index.
func (f *follower) beyond(index uint64) bool { return f.Until > 0 && index > f.Until }

func (f *follower) done() bool { return f.Until > 0 && f.reached.Index >= f.Until }

// advance writes the operations up to position, which are all there.
func (f *follower) advance(position lease.Position) error {
	begins := f.reached == (lease.Position{})
	if f.beyond(position.Index) {
		position.Index = max(f.Until, f.reached.Index)
	}
	f.reached = position
	switch {
	case len(f.operations) > 0:
		return f.writeOperations()
	case begins:
		return f.mark(EventBegin)
	case time.Since(f.wroteAt) >= f.MarkInterval:
		return f.markReached()
	}
	return nil
}

// writeOperations writes the operations, and the position with the last one of each log entry.
func (f *follower) writeOperations() error {
	var lines []byte
	for i, o := range f.operations {
		if i == len(f.operations)-1 || f.operations[i+1].Index != o.Index {
			f.written = lease.Position{ClusterID: f.reached.ClusterID, Index: o.Index}
			o.Position = f.written.String()
		}
		var err error
		if lines, err = appendLine(lines, o); err != nil {
			return err
		}
	}
	f.operations = f.operations[:0]
	return f.write(lines)
}

// markReached writes how far the trail reaches, unless its last line says that.
func (f *follower) markReached() error {
	if f.reached == f.written {
		return nil
	}
	return f.mark(EventProgress)
}

func (f *follower) mark(event string) error {
	m := Mark{Event: event, Index: f.reached.Index, Position: f.reached.String()}
	if event == EventBegin {
		m.Filter = &f.Filter
	}
	line, err := appendLine(nil, m)
	if err != nil {
		return err
	}
	f.written = f.reached
	return f.write(line)
}

func (f *follower) write(lines []byte) error {
	f.wroteAt = time.Now()
	if _, err := f.Log.Write(lines); err != nil {
		f.failed = true
		return fmt.Errorf("write the trail: %w", err)
	}
	return nil
}

// endOfGap returns where the watch resumes if the nodes keep the events after oldest.
//
// A busy cluster evicts more events while a gap is filled, so a trail that always resumed at oldest
// would never watch again. Each further gap in a row ends later than it has to, by a margin that doubles.
func (f *follower) endOfGap(ctx context.Context, oldest lease.Position) (lease.Position, error) {
	if f.reached != f.lastGapEnd {
		f.margin = 0
		return oldest, nil
	}
	f.margin = 2 * max(f.margin, oldest.Index-f.reached.Index)
	// The first update of a new watch has the newest position.
	for u, err := range f.Source.Watch(ctx, lease.WatchRequest{Prefix: f.Prefix}) {
		oldest.Index = max(oldest.Index, min(oldest.Index+f.margin, u.Position.Index))
		return oldest, err
	}
	return oldest, nil
}

// fillGap writes that operations up to oldest, or a little later, may be missing, and then those that
// the history has.
func (f *follower) fillGap(ctx context.Context, oldest lease.Position) error {
	end, err := f.endOfGap(ctx, oldest)
	if err != nil {
		return err
	}
	if f.beyond(end.Index) {
		end.Index = f.Until
	}
	line, err := appendLine(nil, Mark{Event: EventGap, AfterIndex: f.reached.Index, Index: end.Index})
	if err != nil {
		return err
	}
	if err := f.write(line); err != nil {
		return err
	}
	f.operations, f.filling = nil, true
	req := lease.HistoryRequest{Prefix: f.Prefix, FromIndex: f.reached.Index + 1, PageSize: lease.MaxPageSize}
	for more := true; more; {
		page, err := f.Source.History(ctx, req)
		if err != nil {
			return err
		}
		req.PageToken = page.NextPageToken
		more = req.PageToken != ""
		for _, e := range page.Entries {
			switch {
			case e.Index > end.Index:
				more = false
			case e.Op != lease.OpRenew || f.Renewals:
				f.operations = append(f.operations, fromHistory(e))
			}
		}
		if err := f.writeRecovered(more); err != nil {
			return err
		}
	}
	f.reached, f.lastGapEnd, f.filling = end, end, false
	return f.markReached()
}

// writeRecovered writes the operations of complete log entries. If there is more, the last one may
// not be complete.
func (f *follower) writeRecovered(more bool) error {
	whole := len(f.operations)
	for more && whole > 0 && f.operations[whole-1].Index == f.operations[len(f.operations)-1].Index {
		whole--
	}
	if whole == 0 {
		return nil
	}
	rest := append([]Operation(nil), f.operations[whole:]...)
	f.operations = f.operations[:whole]
	err := f.writeOperations()
	f.operations = rest
	return err
}
