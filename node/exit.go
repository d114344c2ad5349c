package node

import (
	"errors"
	"fmt"
	"os"
	"syscall"
	"time"

	"github.com/leasenode/leasenode/fsm"
	"github.com/leasenode/leasenode/internal/consensus/peer"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// Exit codes specific to a node. They let a supervisor decide whether a restart can help.
const (
	// ExitStorage: a write, fsync or read failed, or the state file is corrupt. A restart verifies
	// the data and rebuilds the state file.
	ExitStorage = 10
	// ExitHung: the disk hung.
	ExitHung = 11
	// ExitDiverged: the state diverged, a log entry or snapshot is unsupported, or an entry is malformed or
	// violates an invariant. A restart helps only if the state file alone was corrupt.
	ExitDiverged = 12
	// ExitCorrupt: the data directory is corrupt. A restart does not help.
	ExitCorrupt = 13
	// ExitRemoved: the node was removed from its cluster. A restart does not help.
	ExitRemoved = 14
	// ExitRolledBack: the data directory is an outdated or duplicate copy. After a restart, the node does not vote
	// until the member that has reported this accepts the directory.
	ExitRolledBack = 15
)

// ExitCode returns the process exit code for err, or 1 if there is no specific one.
func ExitCode(err error) int {
	var (
		failed    *storage.Error
		state     *fsm.CorruptStateError
		hang      *storage.HangError
		corrupt   *storage.CorruptError
		gap       *storage.GapError
		diverged  *DivergedError
		unknown   *fsm.UnknownEntryError
		newer     *fsm.UnknownSnapshotError
		malformed *fsm.CorruptEntryError
		broken    *fsm.InvariantError
		rollback  *peer.RolledBackError
		removed   *peer.RemovedError
	)
	switch {
	case errors.As(err, &removed):
		return ExitRemoved
	case errors.As(err, &rollback):
		return ExitRolledBack
	case errors.As(err, &hang):
		return ExitHung
	case errors.As(err, &failed), errors.As(err, &state), errors.Is(err, syscall.ENOSPC): // ENOSPC is from the state file
		return ExitStorage
	case errors.As(err, &corrupt), errors.As(err, &gap):
		return ExitCorrupt
	case errors.As(err, &diverged), errors.As(err, &malformed), errors.As(err, &broken),
		errors.As(err, &unknown), errors.As(err, &newer):
		return ExitDiverged
	default:
		return 1
	}
}

// exitLogTimeout limits the wait for the final message, because stderr may be on the hung disk.
const exitLogTimeout = 500 * time.Millisecond

// exit is the production [Deps.Exit].
func exit(err error) {
	logged := make(chan struct{})
	go func() {
		defer close(logged)
		_, _ = fmt.Fprintf(os.Stderr, "leasenode: fatal error, exiting immediately: %v\n", err)
	}()
	select {
	case <-logged:
	case <-time.After(exitLogTimeout):
	}
	os.Exit(ExitCode(err))
}
