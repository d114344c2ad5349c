package fsm

import (
	"unsafe"

	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
)

// This file converts the [effects] of an applied log entry for the event log, which notifies watchers.

// eventEntry returns e for the event log, with an estimate of its memory. The caller fills in the Changes.
func eventEntry(e effects, size int) eventlog.AppliedEntry {
	const changeBytes = int(unsafe.Sizeof(eventlog.RecordChange{}) + 2*unsafe.Sizeof(lease.Record{})) // before and after
	const sessionIDBytes = 8
	entry := eventlog.AppliedEntry{
		Index:           e.meta.index,
		Now:             e.meta.now,
		Wall:            e.wall,
		ExpiredSessions: e.sessions.expired,
		Bytes:           size + len(e.changes)*changeBytes + sessionIDBytes*len(e.sessions.expired),
	}
	if len(e.changes) > 0 {
		entry.Changes = make([]eventlog.RecordChange, len(e.changes))
	}
	return entry
}

// event returns c for the event log. For a retire, Before and After are both the deleted record.
func (c change) event() eventlog.RecordChange {
	// The records are copied, because a pointer into a [stored] would keep its whole history in memory.
	e := eventlog.RecordChange{Op: c.op, InSession: c.inSession}
	if c.before != nil {
		e.Before = new(c.before.record)
	}
	if c.after == nil {
		e.After = e.Before
		e.By = c.retired.by
		return e
	}

	e.After = new(c.after.record)
	if c.op == lease.OpRenew {
		e.After.Attributes = nil
	} else {
		e.By = c.after.history[len(c.after.history)-1].by
	}
	return e
}
