// Package audit writes the audit log: one JSON line for each granted operation and expiry.
//
// [Follow] watches the cluster, resuming after the last position written. A line with a position
// marks everything up to it as written, so interruptions cause neither omissions nor duplicates. If
// the nodes no longer retain the next events, Follow writes a gap line and recovers what it can
// from the history.
//
// An audit log costs the cluster one watch and never delays an operation: a slow writer gets a gap
// instead.
//
// line.go defines the format, and file.go finds the position from which to resume.
package audit

import (
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Source is the part of a cluster's API that [Follow] reads.
type Source interface {
	lease.Watcher
	History(ctx context.Context, req lease.HistoryRequest) (lease.HistoryPage, error)
}

// Config configures [Follow].
type Config struct {
	Source Source
	// Log receives the output. A log entry is never split across writes.
	Log io.Writer
	Filter
	// After is the position to resume after; zero starts at the current position.
	After lease.Position
	// Begin marks the output as new, so that it gets a begin line even if After is set.
	Begin bool
	// Until is the last log index to write; 0 follows indefinitely.
	Until uint64
	// MarkInterval is the idle time after which a progress line is written. Without these lines,
	// resuming from an old position could report a gap in which nothing happened.
	MarkInterval time.Duration
}

// Follow writes the audit log until ctx is done or c.Until is reached, and then returns nil.
// Otherwise it returns an error from c.Source or c.Log, or a [*lease.InvalidError] if c.After
// belongs to another cluster.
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
		return f.markProgress()
	}
}

// follower is the state of one [Follow] call.
type follower struct {
	Config
	// reached is the position up to which all operations are written. written is the last position
	// that appears in the output.
	reached, written lease.Position
	wroteAt          time.Time
	// operations are buffered until their log entry is complete.
	operations []Operation
	// failed is set after a write error. filling is set while a gap is being filled, when the
	// output is ahead of reached.
	failed, filling bool
	// lastGapEnd is where the latest gap ended, and margin by how many log entries it was extended.
	lastGapEnd lease.Position
	margin     uint64
}

// watch writes the events of one watch. It returns nil when Until is reached.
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
			if !f.beyond(e.Index) {
				f.operations = append(f.operations, fromEvent(e))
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

// beyond reports whether index is past Until.
func (f *follower) beyond(index uint64) bool { return f.Until > 0 && index > f.Until }

func (f *follower) done() bool { return f.Until > 0 && f.reached.Index >= f.Until }

// advance writes the buffered operations, which are complete up to position.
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
		return f.markProgress()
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

// markProgress writes a progress line, unless the last line already has the current position.
func (f *follower) markProgress() error {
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
		return fmt.Errorf("write the audit log: %w", err)
	}
	return nil
}

// endOfGap returns where to resume the watch, given that the nodes retain the events after oldest.
//
// A busy cluster evicts more events while a gap is filled, so always resuming at oldest might never
// succeed. Consecutive gaps are therefore extended by a margin that doubles.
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

// fillGap writes a gap line that extends to oldest or slightly beyond, followed by the operations
// that can be recovered from the history.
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
	return f.markProgress()
}

// writeRecovered writes the buffered operations. If more follow, it holds back the last log entry,
// which may be incomplete.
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
