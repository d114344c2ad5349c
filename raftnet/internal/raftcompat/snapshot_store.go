package raftcompat

import (
	"errors"
	"fmt"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"
)

// snapshotStore wraps the snapshot store to work around problems of hashicorp/raft. The RW numbers refer to
// docs/internals/raft-workarounds.md.
//
//   - Create lets raft install a snapshot that [Node.receiveSnapshot] has already written.
//   - List offers raft only the newest snapshot.
//   - Open deletes the log entries that a snapshot supersedes.
type snapshotStore struct {
	raft.SnapshotStore
	log       raft.LogStore
	committed *CommittedConfiguration // the latest committed membership, which Open takes from the snapshot
	// received is the snapshot that raft is installing, or nil otherwise.
	received atomic.Pointer[receivedSnapshot]
	// newest is the index of the last snapshot that this process has taken or opened, or 0.
	newest atomic.Uint64
	// lost is set when that snapshot turns out to be unusable. The node then takes another: see [Node.SnapshotLost].
	lost atomic.Bool
}

// Create implements raft.SnapshotStore. While raft installs a received snapshot, it gets the sink that already has the
// content, instead of an empty one.
func (s *snapshotStore) Create(
	version raft.SnapshotVersion,
	index, term uint64,
	configuration raft.Configuration,
	configurationIndex uint64,
	transport raft.Transport,
) (raft.SnapshotSink, error) {
	if received := s.received.Load(); received != nil {
		return received, nil
	}
	return s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, transport)
}

// List returns only the newest usable snapshot. Given several, raft would fall back to an older one if the newest
// failed at startup, even if the log entries in between are gone (RW23).
func (s *snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	newest := s.newest.Load()
	usable, err := s.SnapshotStore.List() // the newest first, and without corrupt ones
	if err != nil {
		return nil, err
	}
	if newest > 0 && (len(usable) == 0 || usable[0].Index < newest) {
		s.lost.Store(true)
	}
	return usable[:min(1, len(usable))], nil
}

// Open implements raft.SnapshotStore. raft calls it before each restore.
func (s *snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, content, err := s.SnapshotStore.Open(id)
	if err != nil {
		return nil, nil, err
	}
	if err := s.deleteSuperseded(meta); err != nil {
		return nil, nil, errors.Join(fmt.Errorf("delete the entries before snapshot %s: %w", id, err), content.Close())
	}
	s.committed.set(meta.ConfigurationIndex, meta.Configuration)
	s.newest.Store(meta.Index)
	return meta, content, nil
}

// deleteSuperseded deletes the log up to a snapshot, unless the log has the snapshot's last entry (Raft paper,
// figure 13).
//
// For example, the snapshot ends with entry 100 of term 5, but the log's entry 100 is of term 3, or is missing. The log
// may then contain entries of an old leader that were never committed. raft would keep them, and send them to followers
// if this node became the leader (RW20).
//
// Entries after the snapshot must stay, because raft has cached the index of its last entry. It replaces them
// like any other conflicting entries.
func (s *snapshotStore) deleteSuperseded(meta *raft.SnapshotMeta) error {
	first, err := s.log.FirstIndex()
	if err != nil {
		return err
	}
	if first == 0 || first > meta.Index { // the log is empty, or begins after the snapshot
		return nil
	}

	var entry raft.Log
	err = s.log.GetLog(meta.Index, &entry)
	conflicts := err == nil && entry.Term != meta.Term
	if errors.Is(err, raft.ErrLogNotFound) || conflicts {
		return s.log.DeleteRange(first, meta.Index)
	}
	return err
}
