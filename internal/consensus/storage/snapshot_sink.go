package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/hashicorp/raft"
)

// This file writes one snapshot for the [snapshotStore]. It wraps the raft library's sink, which writes the files. The
// wrapper checks for free space, verifies the result, and adds a checksum file. A snapshot without that file is never
// used (RW35 in docs/internals/raft-workarounds.md).
//
// A disk failure is permanent: tripOnDiskFailure records it in the store's failStop, and all later writes fail.

// sink is a snapshot that is being written. It is not safe for concurrent use.
type sink struct {
	inner  raft.SnapshotSink
	store  *snapshotStore
	source snapshotSource
	index  uint64
	ended  bool
	err    error // the result of Close or Cancel
}

func (k *sink) ID() string { return k.inner.ID() }

// Write fails with a [*FullError] while the disk is full.
func (k *sink) Write(b []byte) (int, error) {
	if err := k.store.failStop.failure(); err != nil {
		return 0, err
	}
	if err := k.store.space.admit(uint64(len(b))); err != nil {
		return 0, err
	}
	n, err := k.inner.Write(b)
	if err != nil {
		return n, k.store.tripOnDiskFailure(err)
	}
	return n, nil
}

// Close finishes the snapshot. When it returns nil, the snapshot is durable, and the log can be truncated. A
// second call returns the same result.
func (k *sink) Close() error {
	return k.end(func() error {
		dir := filepath.Join(k.store.dir, k.ID())
		if err := k.inner.Close(); err != nil {
			return k.store.tripOnDiskFailure(err)
		}
		if err := k.store.complete(dir); err != nil {
			return errors.Join(k.store.tripOnDiskFailure(err), os.RemoveAll(dir))
		}
		if err := k.store.log.setSnapshotIndex(k.index); err != nil {
			return err
		}

		k.recordAsNewest(dir)
		return nil
	})
}

// recordAsNewest makes the finished snapshot in dir the store's newest.
func (k *sink) recordAsNewest(dir string) {
	snapshot, ok := parseSnapshot(k.ID())
	if !ok {
		return
	}
	if info, err := os.Stat(filepath.Join(dir, stateFile)); err == nil {
		snapshot.Size = info.Size()
	}
	k.store.newest.Store(&snapshot)
}

// complete verifies the snapshot in dir, and writes the checksum file that makes it usable.
func (s *snapshotStore) complete(dir string) error {
	if s.verify != nil {
		state, err := os.Open(filepath.Join(dir, stateFile))
		if err != nil {
			return err
		}
		if err := errors.Join(s.verify(state), state.Close()); err != nil {
			return fmt.Errorf("verify %s: %w", state.Name(), err)
		}
	}
	return writeSum(dir)
}

// Cancel discards the snapshot. After Close it does nothing.
func (k *sink) Cancel() error {
	if k.ended {
		return nil
	}
	// errCanceled makes end clean up as after a failure, and is the result of a later Close.
	_ = k.end(func() error { return errors.Join(errCanceled, k.inner.Cancel()) })
	return nil
}

var errCanceled = errors.New("snapshot canceled")

// end calls do, which closes or cancels the snapshot, unless the sink has already ended. If do succeeds, end deletes
// old snapshots. Otherwise it deletes the remains of this snapshot.
func (k *sink) end(do func() error) error {
	if k.ended {
		return k.err
	}
	k.ended = true
	k.err = k.store.failStop.failure()
	if k.err == nil {
		k.err = do()
	}

	s := k.store
	s.mu.Lock()
	delete(s.writing, k.ID())
	if k.err != nil {
		s.metrics.unfinished(k.source)
		s.removeUnfinishedLocked()
	}
	s.mu.Unlock()
	if k.err == nil {
		s.prune()
	}
	return k.err
}
