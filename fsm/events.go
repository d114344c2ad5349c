package fsm

import (
	"unsafe"

	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
)

// This file converts the [effects] of an applied log entry for the event log, which notifies watchers.

// eventEntry converts e, the effects of a log entry of size bytes. It allocates Changes, which the caller fills in with
// [change.event]. Bytes is an estimate of the memory that the result holds.
func eventEntry(e effects, size int) eventlog.AppliedEntry {
	const recordsPerChange = 2 // Before and After
	const changeBytes = int(unsafe.Sizeof(eventlog.RecordChange{}) + recordsPerChange*unsafe.Sizeof(lease.Record{}))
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

// event converts c, the change of one record, for the event log. By names the caller of an evict or a retire, if known.
func (c change) event() eventlog.RecordChange {
	// The records are copied, because a pointer into a [stored] would keep its whole history in memory.
	e := eventlog.RecordChange{Op: c.op, InSession: c.inSession}
	if c.before != nil {
		e.Before = new(c.before.record)
	}
	if c.after == nil { // a retire, which deletes the record: After repeats the deleted record
		e.After = e.Before
		e.By = c.retired.by
		return e
	}

	e.After = new(c.after.record)
	if c.op == lease.OpRenew {
		e.After.Attributes = nil // the events of renewals have no attributes
	} else {
		thisOperation := c.after.history[len(c.after.history)-1] // history has all operations but renewals
		e.By = thisOperation.by
	}
	return e
}
