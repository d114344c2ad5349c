package fsm

import (
	"errors"
	"fmt"
)

// ErrClosed is returned by every call after [FSM.Close].
var ErrClosed = errors.New("the state machine is closed")

// TermError means that a batch was stamped in a different term than it was logged in, so its clock
// reading is invalid. The batch was not applied.
type TermError struct {
	Entry uint64 // the term of the stamp
	Log   uint64 // the term of the log entry
}

func (e *TermError) Error() string {
	return fmt.Sprintf("entry not applied: stamped in term %d but logged in term %d", e.Entry, e.Log)
}

// UnknownEntryError means that this binary does not support a log entry, usually because a newer
// binary wrote it.
type UnknownEntryError struct {
	Field  string // "version", "kind", "operation" or "setting"
	Number uint64
	// Latest is the highest entry version that this binary supports.
	Latest uint64
}

func (e *UnknownEntryError) Error() string {
	return fmt.Sprintf("unsupported entry %s %d (this binary supports entry versions up to %d): upgrade to a newer leasenode",
		e.Field, e.Number, e.Latest)
}

// CorruptEntryError means that a log entry is malformed.
type CorruptEntryError struct {
	Offset  int // in bytes from the entry's start
	Problem string
}

func (e *CorruptEntryError) Error() string {
	return fmt.Sprintf("the entry is corrupt at byte %d: %s", e.Offset, e.Problem)
}

// CorruptStateError means that the local state file is corrupt.
type CorruptStateError struct {
	Where   string // a part of the file, or the key of a record in quotes
	Offset  int    // in bytes from the value's start
	Problem string
}

func (e *CorruptStateError) Error() string {
	where := e.Where
	if e.Offset > 0 {
		where += fmt.Sprintf(" at byte %d", e.Offset)
	}
	return fmt.Sprintf("the stored state is corrupt: %s: %s", where, e.Problem)
}

// InvariantError means that applying an entry would have violated an invariant. The entry was not
// applied.
type InvariantError struct {
	Key     string // empty if it is not about one key
	Problem string
}

func (e *InvariantError) Error() string {
	if e.Key == "" {
		return "invariant violated: " + e.Problem
	}
	return fmt.Sprintf("invariant violated for key %q: %s", e.Key, e.Problem)
}

// UnknownSnapshotError means that this binary does not support the entry version of a snapshot or
// backup, usually because the cluster was upgraded.
type UnknownSnapshotError struct{ Version uint64 }

func (e *UnknownSnapshotError) Error() string {
	return fmt.Sprintf("unsupported entry version %d in a snapshot or backup (this binary supports up to %d): "+
		"upgrade to a newer leasenode", e.Version, EntryVersion)
}

// CorruptSnapshotError means that the data is corrupt, truncated or not a snapshot.
type CorruptSnapshotError struct {
	Offset  int64 // in bytes from the snapshot's start
	Problem string
}

func (e *CorruptSnapshotError) Error() string {
	return fmt.Sprintf("the snapshot is corrupt at byte %d: %s", e.Offset, e.Problem)
}
