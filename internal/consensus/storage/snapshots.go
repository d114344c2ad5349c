package storage

import (
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// snapshotStore is raft's snapshot store. It wraps a FileSnapshotStore and returns only intact
// snapshots, so that raft uses an older one if the newest is corrupt or incomplete.
//
// A snapshot is a directory, whose name ends in ".tmp" while it is "unfinished". To finish it, [sink.Close] renames the
// directory through FileSnapshotStore, and then adds a checksum file. A snapshot is "usable" if it has that file and
// passes verification.
//
// The store is safe for concurrent use.
type snapshotStore struct {
	inner    *raft.FileSnapshotStore
	dir      string
	log      *store    // holds the metadata record, with the index of the newest snapshot
	failStop *failStop // once a disk error has tripped it, all further writes are rejected
	space    *freeSpace
	logger   hclog.Logger
	metrics  *metrics
	verify   func(io.Reader) error // [Config].VerifySnapshot; may be nil
	// newest is the newest usable snapshot, or nil if there is none.
	newest atomic.Pointer[Snapshot]

	mu sync.Mutex
	// writing are the ids of the snapshots that are being written.
	writing map[string]bool
	// corrupt are the ids of the corrupt snapshots that were logged.
	corrupt map[string]bool
}

// retainedSnapshots is the number of usable snapshots to keep: the newest, and one to fall back to.
const retainedSnapshots = 2

// openSnapshots opens the snapshots in cfg.Dir and deletes unfinished ones of earlier processes.
func openSnapshots(cfg Config, s *Stores) (*snapshotStore, error) {
	// Tell FileSnapshotStore to retain all snapshots, and delete old ones in prune instead. It would count
	// corrupt snapshots among those that it retains, and could delete the last usable one (RW35).
	inner, err := raft.NewFileSnapshotStoreWithLogger(cfg.Dir, math.MaxInt, cfg.Logger)
	if err != nil {
		return nil, fmt.Errorf("open the snapshots in %s: %w", cfg.Dir, err)
	}

	store := &snapshotStore{
		inner:    inner,
		dir:      filepath.Join(cfg.Dir, snapshotsDir),
		log:      s.store,
		failStop: s.failStop,
		space:    s.space,
		logger:   cfg.Logger,
		metrics:  s.metrics,
		verify:   cfg.VerifySnapshot,
		writing:  map[string]bool{},
		corrupt:  map[string]bool{},
	}
	store.removeUnfinishedLocked()
	return store, nil
}

// Create starts to write a snapshot. It returns an error if the snapshot is older than the
// newest one: the log may be truncated up to that, so entries would be missing.
func (s *snapshotStore) Create(
	version raft.SnapshotVersion,
	index, term uint64,
	configuration raft.Configuration,
	configurationIndex uint64,
	trans raft.Transport,
) (raft.SnapshotSink, error) {
	if err := s.failStop.failure(); err != nil {
		return nil, err
	}
	if newest := s.log.metadata().snapshotIndex; index < newest {
		return nil, fmt.Errorf("the snapshot at index %d is older than the newest, at %d", index, newest)
	}

	// The source is only for metrics. A snapshot that is ahead of the log comes from the leader.
	source := taken
	if index > s.log.metadata().last {
		source = received
	}
	if err := s.space.admit(0); err != nil { // the disk is already full
		s.metrics.unfinished(source)
		return nil, err
	}

	s.mu.Lock()
	defer s.mu.Unlock()
	inner, err := s.inner.Create(version, index, term, configuration, configurationIndex, trans)
	if err != nil {
		s.removeUnfinishedLocked()
		s.metrics.unfinished(source)
		return nil, s.tripOnDiskFailure(err)
	}
	s.writing[inner.ID()] = true
	return &sink{inner: inner, store: s, source: source, index: index}, nil
}

// List returns the usable snapshots, newest first, at most two. It reads and verifies all of
// their content, and updates s.newest.
func (s *snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	found, _, err := listSnapshots(s.dir)
	if err != nil {
		return nil, err
	}

	s.mu.Lock()
	found = slices.DeleteFunc(found, func(f Snapshot) bool { return s.writing[f.ID] }) // not complete yet
	s.mu.Unlock()
	var usable []*raft.SnapshotMeta
	for i := range found {
		verifySnapshot(s.dir, &found[i]) // sets either Corruption or meta
		if found[i].Corruption != nil {
			s.logCorrupt(&found[i])
			continue
		}
		if len(usable) == 0 {
			s.newest.Store(&found[i])
		}
		usable = append(usable, found[i].meta)
		if len(usable) == retainedSnapshots {
			break
		}
	}
	return usable, nil
}

// forgetIfDeleted clears s.newest if one of its files is gone.
func (s *snapshotStore) forgetIfDeleted() {
	newest := s.newest.Load()
	if newest == nil {
		return
	}
	for _, name := range []string{stateFile, metaFile, metaSumFile} {
		_, err := os.Stat(filepath.Join(s.dir, newest.ID, name))
		if !errors.Is(err, os.ErrNotExist) {
			continue
		}
		if forgotten := s.newest.CompareAndSwap(newest, nil); forgotten {
			s.logger.Warn("the newest snapshot was deleted; do not restart this node before it has taken another",
				"snapshot", newest.ID)
		}
	}
}

// logCorrupt logs once that a snapshot is corrupt and not used.
func (s *snapshotStore) logCorrupt(found *Snapshot) {
	s.mu.Lock()
	known := s.corrupt[found.ID]
	s.corrupt[found.ID] = true
	s.mu.Unlock()
	if !known {
		// An older snapshot and the log may still have all the data. If not, a [GapError] gives the advice.
		problem := strings.TrimSuffix(found.Corruption.Error(), ": "+RecoveryAdvice)
		s.logger.Warn("skipping a corrupt snapshot", "snapshot", found.ID, "error", problem)
	}
}

// Open opens a snapshot whose content has been verified. If it is corrupt, the error is a
// [*CorruptError].
func (s *snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, _, err := readSnapshotMeta(filepath.Join(s.dir, id))
	if err != nil {
		return nil, nil, err
	}
	_, state, err := s.inner.Open(id)
	if err != nil {
		// FileSnapshotStore's error does not identify corruption, so verify the snapshot to get one that does.
		found := Snapshot{ID: id, Index: meta.Index, Term: meta.Term}
		verifySnapshot(s.dir, &found)
		if found.Corruption != nil {
			err = found.Corruption
		}
		return nil, nil, err
	}
	return meta, state, nil
}

// tripOnDiskFailure trips the fail-stop if err comes from a system call, and returns the error for the caller. If the
// call merely ran out of a resource, such as disk space, only the snapshot fails: nothing depends on an unfinished one.
func (s *snapshotStore) tripOnDiskFailure(err error) error {
	if _, ok := errors.AsType[syscall.Errno](err); !ok {
		return err
	}
	for _, transient := range []error{syscall.ENOSPC, syscall.EDQUOT, syscall.EMFILE, syscall.ENFILE, syscall.ENOMEM} {
		if errors.Is(err, transient) {
			return err
		}
	}
	return s.failStop.trip(opSnapshot, err)
}

// removeUnfinishedLocked deletes unfinished snapshots that are not being written.
func (s *snapshotStore) removeUnfinishedLocked() {
	_, others, err := listSnapshots(s.dir)
	if err != nil {
		s.logger.Warn("cannot remove unfinished snapshots", "error", err)
		return
	}

	for _, name := range others {
		if !isUnfinished(name) || s.writing[strings.TrimSuffix(name, unfinishedSuffix)] {
			continue
		}
		// A failed sink of FileSnapshotStore leaves its file open (RW35). Its disk space is freed only
		// if it is truncated first.
		dir := filepath.Join(s.dir, name)
		_ = os.Truncate(filepath.Join(dir, stateFile), 0)
		if err := os.RemoveAll(dir); err != nil {
			s.logger.Warn("cannot remove an unfinished snapshot", "snapshot", name, "error", err)
		}
	}
}

// prune keeps the two newest usable snapshots, and deletes all that are older, whether corrupt or not.
func (s *snapshotStore) prune() {
	s.mu.Lock()
	defer s.mu.Unlock()
	found, _, err := listSnapshots(s.dir)
	if err != nil {
		s.logger.Warn("cannot remove old snapshots", "error", err)
		return
	}

	kept := 0
	for _, old := range found {
		dir := filepath.Join(s.dir, old.ID)
		if kept == retainedSnapshots {
			if err := os.RemoveAll(dir); err != nil {
				s.logger.Warn("cannot remove an old snapshot", "snapshot", old.ID, "error", err)
			}
			delete(s.corrupt, old.ID)
			continue
		}
		if _, _, err := readSnapshotMeta(dir); err == nil && !s.corrupt[old.ID] {
			kept++
		}
	}
}
