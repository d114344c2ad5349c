package storage

import (
	"errors"
	"fmt"
)

// wayOut says what to do about a directory that has lost data.
const wayOut = "restore the directory as it was when the node stopped or, if it is lost, start with an empty one and replace the member (leasenode member replace)"

// CorruptError means that a file does not have the data that was written to it. Data that
// cannot be verified is not used.
type CorruptError struct {
	// File is the path of the file.
	File string
	// Location is the place in the file: a page and its offset, or a log index.
	Location string
	// Index is the log index if the place is an entry of the log, else 0.
	Index uint64
	// Problem is what is wrong there.
	Problem string
}

func (e *CorruptError) Error() string {
	return fmt.Sprintf("%s is damaged at %s: %s: %s", e.File, e.Location, e.Problem, wayOut)
}

// KindError means that a directory has a log of another kind than the configured one. Nothing was
// changed.
type KindError struct {
	// Path is the path of the log.
	Path string
	// Kind is the kind of the log, Wanted the configured one.
	Kind, Wanted LogKind
}

func (e *KindError) Error() string {
	return fmt.Sprintf("the log of this node is in %s, which --log-store %s cannot read: start the node with --log-store %s, or without the flag", e.Path, e.Wanted, e.Kind)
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
	return fmt.Sprintf("the storage in %s failed (%s), this node stops: %v", e.Dir, e.Op, e.Err)
}

// Unwrap returns Err.
func (e *Error) Unwrap() error { return e.Err }

// FullError means that the disk is full. The write was refused before anything was changed.
// Writes succeed again when there is space.
type FullError struct {
	Dir string
	// Free is the free space in bytes, Reserve the free space that writes need.
	Free, Reserve uint64
}

func (e *FullError) Error() string {
	return fmt.Sprintf("the disk of %s is full: %d bytes are free, and this node resumes at %d: free some space", e.Dir, e.Free, e.Reserve)
}

// SmallDiskError means that the disk has too little free space for a new node. Nothing was begun.
type SmallDiskError struct {
	Dir string
	// Free is the free space in bytes, Needed what a new node needs.
	Free, Needed uint64
}

func (e *SmallDiskError) Error() string {
	return fmt.Sprintf("a new node needs %d MiB of free disk space, and the disk of %s has %d: free some space, or choose another data directory", e.Needed>>20, e.Dir, e.Free>>20)
}

// GapError means that there is a gap between the snapshots and the log, so that entries that this
// node has acknowledged are lost.
type GapError struct {
	Dir string
	// From and To are the first and the last index of the missing entries.
	From, To uint64
	// Snapshot is the index of the newest usable snapshot, 0 if there is none.
	Snapshot uint64
}

func (e *GapError) Error() string {
	return fmt.Sprintf("in %s the log entries %d to %d are missing: not in the log, and not in a usable snapshot (the newest ends at %d): %s", e.Dir, e.From, e.To, e.Snapshot, wayOut)
}

// HangError means that the disk hangs, and that the node stops because of that.
type HangError struct {
	// Op is the operation that hangs.
	Op string
}

func (e *HangError) Error() string {
	return fmt.Sprintf("the disk hangs: an operation (%s) has not completed in %v", e.Op, hangTimeout)
}

// ErrClosed is returned by every call after Close.
var ErrClosed = errors.New("the storage is closed")

// errNotFound is the error for an absent key. raft compares its text.
var errNotFound = errors.New("not found")
