package fsm

import (
	"errors"
	"fmt"
)

// ErrClosed is returned by every call after [FSM.Close].
var ErrClosed = errors.New("the state machine is closed")

// TermError means that the stamp of a batch has another term than its log entry, so that its
// reading of the clock is not valid. The batch was certainly not applied.
type TermError struct {
	Entry uint64 // the term of the stamp
	Log   uint64 // the term of the log entry
}

func (e *TermError) Error() string {
	return fmt.Sprintf("the entry has the timestamp of term %d and the log term %d: not applied", e.Entry, e.Log)
}

// UnknownEntryError means that this program does not support a log entry. A newer binary
// probably wrote it, or a pre-release one if its version is below [MinEntryVersion].
type UnknownEntryError struct {
	What   string // "version", "kind", "operation" or "setting"
	Number uint64
	// Latest is the highest version of entries that this program supports.
	Latest uint64
}

func (e *UnknownEntryError) Error() string {
	if e.PreRelease() {
		return preRelease(e.Number)
	}
	return fmt.Sprintf("the entry has %s %d, which this program does not support (entry version up to %d): run a newer leasenode", e.What, e.Number, e.Latest)
}

// PreRelease reports whether the entry is too old, so that a newer binary would not help.
func (e *UnknownEntryError) PreRelease() bool {
	return e.What == "version" && e.Number < MinEntryVersion
}

// preRelease explains why data of an entry version below [MinEntryVersion] is rejected.
func preRelease(version uint64) string {
	return fmt.Sprintf("entry version %d is an unsupported pre-release format (the minimum is %d): create a new cluster with empty data directories", version, MinEntryVersion)
}

// CorruptEntryError means that a log entry is damaged: no version writes such an entry.
type CorruptEntryError struct {
	Offset  int // in bytes from the entry's start
	Problem string
}

func (e *CorruptEntryError) Error() string {
	return fmt.Sprintf("the entry is corrupt at byte %d: %s", e.Offset, e.Problem)
}

// CorruptStateError means that the local state file is damaged.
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
		return "refused to break an invariant: " + e.Problem
	}
	return fmt.Sprintf("invariant violated for key %q: %s", e.Key, e.Problem)
}

// UnknownSnapshotError means that this program does not support the format of a snapshot or a
// backup. A newer program has probably written it.
type UnknownSnapshotError struct{ Version uint64 }

func (e *UnknownSnapshotError) Error() string {
	if e.Version < snapshotVersion {
		return fmt.Sprintf("it has format version %d, which only pre-release builds wrote", e.Version)
	}
	return fmt.Sprintf("it has format version %d, and this program supports up to %d: run a newer leasenode", e.Version, snapshotVersion)
}

// CorruptSnapshotError means that a snapshot is damaged or truncated, or that the data is not a
// snapshot.
type CorruptSnapshotError struct {
	Offset  int64 // in bytes from the snapshot's start
	Problem string
}

func (e *CorruptSnapshotError) Error() string {
	return fmt.Sprintf("the snapshot is corrupt at byte %d: %s", e.Offset, e.Problem)
}
