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
// A simulated [process] is one run of a node, and consists of goroutines, which cannot be killed. So a crash copies the
// node's files, and the restarted node uses the copy. The "dead" process may still finish a write, but that goes to the
// abandoned files, and so is lost.

// driveBackend applies a drive's faults to log writes.
type driveBackend struct {
	storage.Backend
	proc *process
	// appending has the Raft entries of the write in progress, which Write() itself receives only in encoded form.
	// A [logWrite] sets it just before an append. It is zero for other writes, such as a vote or a deletion. It needs
	// no lock, because the drive admits one writer at a time.
	appending logAppend
}

func (b *driveBackend) beginAppend(a logAppend) { b.appending = a }
func (b *driveBackend) endAppend()              { b.appending = logAppend{} }

// logAppend describes a write that appends entries to the log.
type logAppend struct {
	entries []*raft.Log
	// afterSend means that a failpoint has delayed this write on a leader. A leader sends entries without waiting for
	// its own disk, so its followers may have stored them by now.
	afterSend bool
}

// errInjected marks the storage errors that the simulation causes.
var errInjected = errors.New("injected fault")

// Write makes a change of the log durable, unless a fault prevents it. The faults can strike in this order:
//
//  1. The disk hangs.
//  2. A power loss crashes this node and random others.
//  3. The write fails with "no space left".
//  4. On a failing disk, [drive.commit] crashes the node just before or after the write.
//
// After a crash, this goroutine runs on, and writes to the abandoned files.
func (b *driveBackend) Write(c storage.LogChange) error {
	b.proc.drive.waitWhileHanging()

	powerLoss, failure := b.failpointsFor(c)
	b.proc.maybeLosePower(powerLoss)
	if _, fires := b.proc.tryFailpoint(failure); fires {
		return fmt.Errorf("%w: %w", errInjected, syscall.ENOSPC)
	}
	return b.proc.drive.commit(func() error {
		// Tell the checks in durability.go that the entries have reached this node's disk, unless the process is dead.
		// It is safe to do so ahead of the write: commit() holds a lock, so no crash can copy the files until this
		// callback returns.
		if !b.proc.drive.hasEnded() {
			b.proc.machine.synced.addEntries(b.appending.entries)
		}
		return b.Backend.Write(c)
	})
}

// Move and Close change the files too, so a crash must not copy those meanwhile.

func (b *driveBackend) Move() error { return b.proc.drive.commit(b.Backend.Move) }

func (b *driveBackend) Close() error {
	b.proc.drive.filesMu.Lock()
	defer b.proc.drive.filesMu.Unlock()
	return b.Backend.Close()
}

// failpointsFor returns the two failpoints for the write of c: one cuts the power, and the other causes an error.
// Delayed appends and deletions have their own failpoints only so that failpoints.go can give them higher probabilities
// than ordinary writes.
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
