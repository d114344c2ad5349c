package sim

import (
	"slices"
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/chaos/faults"
	"github.com/leasenode/leasenode/internal/consensus/storage"
)

// openStores opens the real storage of a node on the process's drive.
func (proc *process) openStores(cfg storage.Config) (*storage.Stores, error) {
	proc.leads.Store(&cfg.IsLeader)
	cfg.Free = proc.drive.free
	cfg.Reserve = reserve
	cfg.Wake = proc.wake
	backend := &driveBackend{proc: proc}
	cfg.Wrap = func(inner storage.Backend) storage.Backend {
		backend.Backend = inner
		return backend
	}
	stores, err := storage.Open(cfg)
	if err != nil {
		return nil, err
	}
	stores.Logs = &logs{stores.Logs, backend, stores.Snapshots, proc}
	stores.Stable = &stable{stores.Stable, proc}
	stores.Snapshots = &snapshots{stores.Snapshots, proc}
	return stores, nil
}

// These wrappers serialize and delay raft's writes, and add failpoints.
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
	// sink never sleeps in Write: its caller has a read transaction, for which apply may wait on a mutex.
	sink struct {
		raft.SnapshotSink
		index uint64
		proc  *process
	}
)

func (s *logs) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

func (s *logs) StoreLogs(entries []*raft.Log) error { return s.Append(entries, func() {}) }

func (s *logs) Append(entries []*raft.Log, accepted func()) error {
	if m := s.proc.machine; s.proc.ctx.Err() == nil { // ignore a zombie's writes
		m.cluster.evidence.add(diverged)
		if wrong := m.cluster.oracle.note(entries, s.termAt); wrong != "" {
			m.cluster.event(m, diverged, wrong)
		}
	}
	s.proc.sampleDigest()
	point := fullAtAppend
	changesMembers := func(e *raft.Log) bool { return e.Type == raft.LogConfiguration && e.Index > 1 }
	if slices.ContainsFunc(entries, changesMembers) {
		point = fullAtConfiguration
	}
	s.proc.mayFill(point)
	return s.proc.drive.useWithDelay(func(delay time.Duration) error { return s.write(entries, accepted, delay) })
}

// write delays an append after the store has accepted it, which is when a leader sends the entries.
func (s *logs) write(entries []*raft.Log, accepted func(), delay time.Duration) error {
	var leads bool
	err := s.LogStore.Append(entries, func() {
		var extra time.Duration
		leads = s.proc.elected()
		if leads {
			extra = s.proc.leaderWriteDelay()
		}
		accepted()
		time.Sleep(delay + extra)
		s.proc.deposing.Store(false)
		s.backend.appending = logAppend{entries: entries, delayed: extra > 0}
	})
	s.backend.appending = logAppend{}
	if leads {
		s.proc.checkLeaderWrite(logPosition{entries[0].Index, entries[0].Term})
	}
	return err
}

// termAt returns the term of the node's entry at index, or 0 if it has none.
func (s *logs) termAt(index uint64) uint64 {
	if all, err := s.snapshots.List(); err == nil && len(all) > 0 && all[0].Index == index {
		return all[0].Term
	}
	var entry raft.Log
	if err := s.GetLog(index, &entry); err != nil {
		return 0
	}
	return entry.Term
}

// DeleteRange truncates the log if the range includes the last entry, and otherwise compacts it.
func (s *logs) DeleteRange(low, high uint64) error {
	s.proc.sampleDigest()
	if last, err := s.LastIndex(); err == nil && high >= last {
		s.proc.mayFill(fullAtTruncation)
		defer s.proc.mayCrash(crashAfterTruncation)
	} else {
		s.proc.mayPause(pauseSnapshot)
		s.proc.mayFill(fullAtLogCompaction)
	}
	return s.proc.drive.use(func() error { return s.LogStore.DeleteRange(low, high) })
}

func (s *stable) Set(key, value []byte) error {
	return s.write(func() error { return s.StableStore.Set(key, value) })
}

func (s *stable) SetUint64(key []byte, value uint64) error {
	return s.write(func() error { return s.StableStore.SetUint64(key, value) })
}

func (s *stable) write(set func() error) error {
	s.proc.mayFill(fullAtVote)
	err := s.proc.drive.use(set)
	s.proc.mayCrash(crashAfterVote)
	if s.proc.ctx.Err() != nil {
		return nil // raft would panic, but a real process has exited by now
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
	s.proc.mayPause(pauseSnapshot)
	s.proc.mayFill(fullAtSnapshot)
	inner, err := s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	if err != nil {
		return nil, err
	}
	s.proc.mayFill(fullInSnapshot)
	return &sink{inner, index, s.proc}, nil
}

func (s *sink) Close() error {
	s.proc.mayPause(pauseSnapshot)
	defer s.proc.mayCrash(crashAfterSnapshot)
	return s.proc.drive.use(func() error {
		if !s.proc.drive.hasEnded() {
			s.proc.machine.synced.addSnapshot(s.index)
		}
		return s.SnapshotSink.Close()
	})
}

// The watchdog of a node wakes up ten times a second. Here it does so only while its
// disk may hang, and a little longer.
const (
	wakeInterval = 100 * time.Millisecond
	wakesAfter   = 2
)

// wakeLoop ticks proc's watchdog until shortly after the disk has healed.
func (proc *process) wakeLoop() {
	ticker := time.NewTicker(wakeInterval)
	defer ticker.Stop()
	for healthyTicks := 0; healthyTicks < wakesAfter; healthyTicks++ {
		select {
		case <-proc.ctx.Done():
			return
		case now := <-ticker.C:
			select {
			case proc.wake <- now:
			default: // not started yet, or stopped
			}
		}
		if proc.drive.is(faults.DiskHanging) {
			healthyTicks = 0
		}
	}
	proc.waking.Store(false)
}
