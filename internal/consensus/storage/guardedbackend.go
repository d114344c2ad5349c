package storage

import (
	"errors"
	"fmt"
	"runtime/debug"
	"sync/atomic"
)

// Operation names for metrics and errors.
const (
	opOpen      = "open"
	opWrite     = "write"
	opMove      = "move"
	opRead      = "read"
	opAppend    = "append"
	opDelete    = "delete"
	opFreeSpace = "statfs"
	opStat      = "stat"
	opSnapshot  = "snapshot"
)

// guardedBackend wraps the [Backend] that has the Raft log and the vote on disk, so that a node stops instead of
// continuing with a faulty disk:
//
//   - If a call hangs, the watchdog terminates the process.
//   - If a call fails, it "trips" the fail-stop, a switch that makes all later writes fail. The contents of the disk
//     are unknown from then on.
//   - If a call panics, that counts as a failure.
type guardedBackend struct {
	inner    Backend
	path     string
	failStop *failStop
	watchdog *watchdog
	closed   atomic.Bool
	// broken is the error of a call that has panicked. The inner backend may then hold its locks
	// permanently, and is not called again.
	broken atomic.Pointer[error]
}

// Write also fails if the fail-stop has tripped while it ran: nothing is acknowledged
// after the first failure.
func (g *guardedBackend) Write(c LogChange) error {
	if err := g.failStop.failure(); err != nil {
		return err
	}
	if err := g.call(opWrite, func() error { return g.inner.Write(c) }); err != nil {
		return err
	}
	return g.failStop.failure()
}

// Move trips the fail-stop as a Write does.
func (g *guardedBackend) Move() error {
	if err := g.failStop.failure(); err != nil {
		return err
	}
	return g.call(opMove, g.inner.Move)
}

// Read also works after a failed write, since the caller verifies the result.
func (g *guardedBackend) Read(index uint64) (value []byte, err error) {
	err = g.call(opRead, func() error {
		value, err = g.inner.Read(index)
		return err
	})
	return value, err
}

// call runs do under the watchdog, and trips the fail-stop if it fails or panics.
func (g *guardedBackend) call(op string, do func() error) error {
	if g.closed.Load() {
		return ErrClosed
	}
	if cause := g.broken.Load(); cause != nil {
		return g.failStop.trip(op, *cause) // the call that has panicked may not have got that far
	}

	end := g.watchdog.begin(op)
	panicked, err := protect(g.path, do)
	end()
	if panicked {
		cause := err
		g.broken.Store(&cause)
	}
	if err == nil {
		return nil
	}
	// A concurrent Close may have caused the error of a read. It waits for a write.
	if g.closed.Load() && (op == opRead || errors.Is(err, ErrClosed)) {
		return ErrClosed
	}
	return g.failStop.trip(op, err)
}

// protect calls do, which uses the file at path. It turns a panic, or a fault in memory that is
// mapped from the file, into a [*CorruptError].
func protect(path string, do func() error) (panicked bool, err error) {
	previous := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(previous)
	defer func() {
		if fault := recover(); fault != nil {
			panicked = true
			err = &CorruptError{File: path, Location: "mapped page", Problem: fmt.Sprint(fault)}
		}
	}()
	return false, do()
}

// Close waits for the calls in progress.
func (g *guardedBackend) Close() error {
	if alreadyClosed := g.closed.Swap(true); alreadyClosed {
		return nil
	}
	if g.broken.Load() != nil {
		return errors.New("log is corrupt and was not closed")
	}
	end := g.watchdog.begin(opMove)
	defer end()
	return catchPanic(g.path, g.inner.Close)
}
