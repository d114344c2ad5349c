package sim

import (
	"slices"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// This file wraps the three stores to which raft writes: the log, the stable store with the term and the
// vote, and the snapshots. The wrappers add three things to the real stores:
//
//   - Latency. Each write goes through the process's simulated drive (disk.go), which delays it.
//   - Failpoints. A call such as proc.maybeCrash(crashAfterVote) usually does nothing, but sometimes injects
//     the named fault (failpoints.go).
//   - Checks. The cluster's oracle (logoracle.go) receives every entry, to compare it with those of the other
//     nodes. proc.sampleDigest gives it a hash of the node's state, to compare with the model later.
//
// Goroutines cannot be killed, so a dead process can still call these methods. Its writes go to an abandoned
// directory, and must not be recorded.

// openStores opens the real storage of a node on the process's drive.
func (proc *process) openStores(cfg storage.Config) (*storage.Stores, error) {
	proc.leads.Store(&cfg.IsLeader) // for proc.isLeader
	cfg.Free = proc.drive.free
	cfg.Reserve = reserve
	cfg.JournalBytes = journalBytes
	cfg.Wake = proc.watchdogTicks

	// The backend is the layer below the log store that writes the files. Disk faults are injected there.
	backend := &driveBackend{proc: proc}
	cfg.Wrap = func(inner storage.Backend) storage.Backend {
		backend.Backend = inner
		return backend
	}
	stores, err := storage.Open(cfg)
	if err != nil {
		return nil, err
	}
	stores.Logs = &logs{LogStore: stores.Logs, backend: backend, snapshots: stores.Snapshots, proc: proc}
	stores.Stable = &stable{StableStore: stores.Stable, proc: proc}
	stores.Snapshots = &snapshots{SnapshotStore: stores.Snapshots, proc: proc}
	return stores, nil
}

// The wrappers.
type (
	logs struct {
		storage.LogStore
		backend   *driveBackend
		snapshots raft.SnapshotStore
		proc      *process
	}
	stable struct {
		raft.StableStore
		proc *process
	}
	snapshots struct {
		raft.SnapshotStore
		proc *process
	}
	// sink is a snapshot that is being written. Only its Close is delayed. The caller of Write holds a read
	// transaction, for which another goroutine may wait on a mutex, so a sleep there would never end:
	// simulated time does not advance while a goroutine waits for a mutex.
	sink struct {
		raft.SnapshotSink
		index uint64
		proc  *process
	}
)

func (s *logs) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

func (s *logs) StoreLogs(entries []*raft.Log) error { return s.Append(entries, func() {}) }

// Append writes entries to the log. It calls onAccepted when the store has accepted the entries, but before
// they are durable. A leader sends them to its followers from that moment on.
func (s *logs) Append(entries []*raft.Log, onAccepted func()) error {
	if !s.proc.isDead() {
		s.compareWithOtherLogs(entries)
	}
	s.proc.sampleDigest()

	// Membership changes are rare, so they have a failpoint of their own, which fires more often. The
	// configuration at index 1 is the initial one, not a change.
	point := fullAtAppend
	changesMembers := func(e *raft.Log) bool { return e.Type == raft.LogConfiguration && e.Index > 1 }
	if slices.ContainsFunc(entries, changesMembers) {
		point = fullAtConfiguration
	}
	s.proc.maybeFillDisk(point)
	write := &logWrite{logs: s, entries: entries, onAccepted: onAccepted}
	return s.proc.drive.writeInTurnWithDelay(write.run)
}

// compareWithOtherLogs records a violation if any node has written a different entry with the same index
// and term as one of entries.
func (s *logs) compareWithOtherLogs(entries []*raft.Log) {
	m := s.proc.machine
	m.cluster.checks.count(eventDiverged)
	conflict := m.cluster.oracle.recordEntries(entries, s.termAt)
	if conflict != "" {
		m.cluster.recordEvent(m, eventDiverged, conflict)
	}
}

// termAt returns the term of the node's entry at index, or 0 if it has none.
func (s *logs) termAt(index uint64) uint64 {
	// The entry may be the last one of the newest snapshot, all[0], and no longer be in the log.
	if all, err := s.snapshots.List(); err == nil && len(all) > 0 && all[0].Index == index {
		return all[0].Term
	}
	var entry raft.Log
	if err := s.GetLog(index, &entry); err != nil {
		return 0
	}
	return entry.Term
}

// DeleteRange deletes entries. raft does that for two reasons, which have different failpoints. A truncation
// deletes the end of the log, which conflicts with the leader's. A compaction deletes the start, as the last
// step of a snapshot.
func (s *logs) DeleteRange(low, high uint64) error {
	s.proc.sampleDigest()
	if last, err := s.LastIndex(); err == nil && high >= last {
		s.proc.maybeFillDisk(fullAtTruncation)
		defer s.proc.maybeCrash(crashAfterTruncation)
	} else {
		s.proc.maybePause(pauseSnapshot)
		s.proc.maybeFillDisk(fullAtLogCompaction)
	}
	return s.proc.drive.writeInTurn(func() error { return s.LogStore.DeleteRange(low, high) })
}

func (s *stable) Set(key, value []byte) error {
	return s.write(func() error { return s.StableStore.Set(key, value) })
}

func (s *stable) SetUint64(key []byte, value uint64) error {
	return s.write(func() error { return s.StableStore.SetUint64(key, value) })
}

// write runs set, which stores the term or the vote, with the drive's delay and failpoints.
func (s *stable) write(set func() error) error {
	s.proc.maybeFillDisk(fullAtVote)
	err := s.proc.drive.writeInTurn(set)
	s.proc.maybeCrash(crashAfterVote)
	if s.proc.isDead() {
		return nil // raft panics at an error here, which would end the whole simulation
	}
	return err
}

func (s *snapshots) Create(
	version raft.SnapshotVersion,
	index, term uint64,
	configuration raft.Configuration,
	configurationIndex uint64,
	trans raft.Transport,
) (raft.SnapshotSink, error) {
	s.proc.maybePause(pauseSnapshot)
	s.proc.maybeFillDisk(fullAtSnapshot)
	inner, err := s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	if err != nil {
		return nil, err
	}
	s.proc.maybeFillDisk(fullInSnapshot)
	return &sink{inner, index, s.proc}, nil
}

// Close makes the snapshot durable. It records that in machine.synced, for the checks in durability.go.
func (s *sink) Close() error {
	s.proc.maybePause(pauseSnapshot)
	defer s.proc.maybeCrash(crashAfterSnapshot)
	return s.proc.drive.writeInTurn(func() error {
		if !s.proc.drive.hasEnded() {
			s.proc.machine.synced.addSnapshot(s.index)
		}
		return s.SnapshotSink.Close()
	})
}
