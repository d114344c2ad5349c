package sim

import (
	"errors"
	"fmt"
	"syscall"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// This file injects faults into the writes of a node's Raft log. They come from two sources. The simulated disk,
// a [drive], can be hanging or failing for a while. A "failpoint" is a named place in the code at which a single
// fault strikes at random.
//
// Goroutines cannot be killed, so a crash is simulated by copying the node's files for its next process. Whatever
// the dead process writes afterward is lost.

// driveBackend applies a drive's faults to log writes.
type driveBackend struct {
	storage.Backend
	proc *process
	// appending describes the current write if it is an append, and is otherwise zero. [logs.write] sets it.
	// It needs no lock, because the drive admits one writer at a time.
	appending logAppend
}

// logAppend describes a write that appends entries to the log.
type logAppend struct {
	entries []*raft.Log
	// A leader sends entries to its followers while it writes them. afterSend is set if a failpoint has held this
	// write back, so that the followers may have the entries before the leader does.
	afterSend bool
}

// errInjected marks the storage errors that the simulation causes.
var errInjected = errors.New("injected fault")

// Write makes a change of the log durable, unless a fault prevents it. It also adds the appended entries to
// the machine's record of what it has synced, which the checks in durability.go read.
func (b *driveBackend) Write(c storage.LogChange) error {
	b.proc.drive.waitWhileHanging()

	powerLoss, failure := b.failpointsFor(c)
	b.proc.maybeLosePower(powerLoss)
	if _, fires := b.proc.tryFailpoint(failure); fires {
		return fmt.Errorf("%w: %w", errInjected, syscall.ENOSPC)
	}
	return b.proc.drive.commit(func() error {
		// It is safe to count the entries as synced just before the write: no failpoint follows, and a crash
		// waits for this function before it copies the files. But if the process is already dead, the copy has
		// been made, and the entries are lost.
		if !b.proc.drive.hasEnded() {
			b.proc.machine.synced.addEntries(b.appending.entries)
		}
		return b.Backend.Write(c)
	})
}

// failpointsFor returns the failpoints that can cut the power during the write of c, and make it fail.
func (b *driveBackend) failpointsFor(c storage.LogChange) (powerLoss, failure failpoint) {
	deletesEntries := c.Delete != (storage.Range{})
	switch {
	case b.appending.afterSend:
		return powerLossAfterSend, failAfterSend
	case deletesEntries:
		return powerLossInWrite, deleteENOSPC
	default:
		return powerLossInWrite, writeENOSPC
	}
}
