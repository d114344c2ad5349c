package storage

import (
	"errors"
	"fmt"
)

// RecoveryAdvice is appended to errors that report the loss of a node's data. Without a quorum, a member cannot be
// replaced, and its directory may have the last copy of the state.
const RecoveryAdvice = "if the other nodes have a leader, move the data directory aside, start with an empty one " +
	"and replace the member (leasenode member replace); otherwise keep the directory, and recover from quorum loss; " +
	"never restore an older copy of it; see docs/operations/data-corruption.md"

// CorruptError means that a file failed verification. Unverified data is never used.
type CorruptError struct {
	// File is the path of the file.
	File string
	// Location is the affected part of the file, such as a page or a log entry.
	Location string
	// Index is the index of the corrupt log entry, or 0 for other locations.
	Index uint64
	// Problem describes the corruption.
	Problem string
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("%s is corrupt at %s: %s: %s", e.File, e.Location, e.Problem, RecoveryAdvice)
}

// Error is the first failure of a store. All later writes to any store of the node fail with it.
type Error struct {
	// Op is the operation that failed.
	Op string
	// Dir is the node's data directory.
	Dir string
	// Err is the cause.
	Err error
}

func (e *Error) Error() string {
	return fmt.Sprintf("storage in %s failed (%s); stopping the node: %v", e.Dir, e.Op, e.Err)
}

// Unwrap returns Err.
func (e *Error) Unwrap() error { return e.Err }

// FullError means that the disk is full. The write was rejected before anything was changed.
// Writes succeed again when there is space.
type FullError struct {
	Dir string
	// Free is the free space in bytes, Reserve the free space that writes need.
	Free, Reserve uint64
}

func (e *FullError) Error() string {
	return fmt.Sprintf("the disk of %s is full: %d bytes free, %d needed to resume writes: free some space",
		e.Dir, e.Free, e.Reserve)
}

// SmallDiskError means that there is too little disk space for a new node. Nothing was initialized.
type SmallDiskError struct {
	Dir string
	// Free is the free space in bytes, Needed what a new node needs.
	Free, Needed uint64
}

func (e *SmallDiskError) Error() string {
	return fmt.Sprintf("a new node needs %d MiB of free disk space, but %s has %d MiB: free some space or choose another data directory",
		e.Needed>>20, e.Dir, e.Free>>20)
}

// GapError means that there is a gap between the snapshots and the log, so that entries that this
// node has acknowledged are lost.
type GapError struct {
	Dir string
	// From and To are the first and the last index of the missing entries.
	From, To uint64
	// Snapshot is the index of the newest usable snapshot, or 0 if there is none.
	Snapshot uint64
}

func (e *GapError) Error() string {
	snapshots := "there are none"
	if e.Snapshot > 0 {
		snapshots = fmt.Sprintf("the newest ends at %d", e.Snapshot)
	}
	return fmt.Sprintf("%s: log entries %d to %d are missing from the log and from all usable snapshots (%s): %s",
		e.Dir, e.From, e.To, snapshots, RecoveryAdvice)
}

// HangError means that a disk operation hung and the node must exit.
type HangError struct {
	// Op is the operation that hangs.
	Op string
}

func (e *HangError) Error() string {
	return fmt.Sprintf("disk hung: %s operation did not complete in %v", e.Op, hangTimeout)
}

// ErrClosed is returned by every call after Close.
var ErrClosed = errors.New("storage is closed")

// errNotFound is returned for an absent key. raft matches it by text (RW24).
var errNotFound = errors.New("not found")
