package sim

import (
	"time"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/jepsen-like/faults"
	"github.com/leasenode/leasenode/raftnet/storage"
)

// openStores opens the real storage of a node on the process's drive.
func (proc *process) openStores(cfg storage.Config) (*storage.Stores, error) {
	proc.leads.Store(&cfg.Leads)
	cfg.Free, cfg.Reserve, cfg.Wake = proc.drive.free, reserve, proc.wake
	cfg.Wrap = func(m storage.Backend) storage.Backend { return &driveBackend{m, proc.drive} }
	stores, err := storage.Open(cfg)
	if err != nil {
		return nil, err
	}
	stores.Logs = &logs{stores.Logs, proc.drive, proc.notice}
	stores.Stable = &stable{stores.Stable, proc.drive}
	stores.Snapshots = &snapshots{stores.Snapshots, proc.drive}
	return stores, nil
}

// The stores as raft gets them: each write takes its time and its turn.
type (
	logs struct {
		raft.LogStore
		drive *drive
		// notice hears of entries before they are written.
		notice func([]*raft.Log)
	}
	stable struct {
		raft.StableStore
		drive *drive
	}
	snapshots struct {
		raft.SnapshotStore
		drive *drive
	}
	sink struct {
		raft.SnapshotSink
		drive *drive
	}
)

func (s *logs) StoreLog(log *raft.Log) error { return s.StoreLogs([]*raft.Log{log}) }

func (s *logs) StoreLogs(entries []*raft.Log) error {
	s.notice(entries)
	return s.drive.use(func() error { return s.LogStore.StoreLogs(entries) })
}

func (s *logs) DeleteRange(low, high uint64) error {
	return s.drive.use(func() error { return s.LogStore.DeleteRange(low, high) })
}

func (s *stable) Set(key, value []byte) error {
	return s.drive.use(func() error { return s.StableStore.Set(key, value) })
}

func (s *stable) SetUint64(key []byte, value uint64) error {
	return s.drive.use(func() error { return s.StableStore.SetUint64(key, value) })
}

func (s *snapshots) Create(version raft.SnapshotVersion, index, term uint64, configuration raft.Configuration, configurationIndex uint64, trans raft.Transport) (raft.SnapshotSink, error) {
	inner, err := s.SnapshotStore.Create(version, index, term, configuration, configurationIndex, trans)
	if err != nil {
		return nil, err
	}
	return &sink{inner, s.drive}, nil
}

func (s *sink) Close() error { return s.drive.use(s.SnapshotSink.Close) }

// notice holds what is about to be written against what others have written.
func (proc *process) notice(entries []*raft.Log) {
	if proc.ctx.Err() != nil {
		return // a zombie's log is nobody's
	}
	c := proc.machine.cluster
	if wrong := c.oracle.note(entries); wrong != "" {
		c.event(proc.machine, differs, wrong)
	}
}

// The watchdog of a node wakes up ten times a second. Here it does so only while its
// disk may hang, and for as long after as it looks back.
const (
	wakeInterval = 100 * time.Millisecond
	wakesAfter   = 60
)

// wakeLoop wakes the watchdog of proc until its disk has been well for a while.
func (proc *process) wakeLoop() {
	ticker := time.NewTicker(wakeInterval)
	defer ticker.Stop()
	for well := 0; well < wakesAfter; well++ {
		select {
		case <-proc.ctx.Done():
			return
		case now := <-ticker.C:
			select {
			case proc.wake <- now:
			default: // it is not open yet, or has ended
			}
		}
		if proc.drive.is(faults.DiskHanging) {
			well = 0
		}
	}
	proc.waking.Store(false)
}
