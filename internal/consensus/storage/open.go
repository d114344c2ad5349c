package storage

import (
	"cmp"
	"errors"
	"io"
	"path/filepath"
	"sync"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// Config is the configuration of a node's storage. Dir, Logger, Registry, OnFailure, OnHang and
// IsLeader are required.
type Config struct {
	// Dir is the node's data directory. It must exist, and only this process can use it.
	Dir string
	// Initialized means that the directory had a log before. If the log is missing, Open then returns a
	// [*CorruptError]; otherwise it creates one.
	Initialized bool
	Logger      hclog.Logger
	Registry    prometheus.Registerer

	// OnFailure is called once, with an [*Error], when a write, an fsync or a read has failed.
	// The goroutine that got the error calls it, before the error is returned to any caller.
	// All later writes fail with the same error. OnFailure should terminate the process, because raft
	// panics when it cannot write its term (RW33 in docs/internals/raft-workarounds.md). OnFailure must
	// not call a store or wait for one.
	OnFailure func(error)
	// OnHang is called once, with a [*HangError], when the disk hangs. It must terminate the process
	// immediately. It must not block or use the disk, not even to log: the error was already
	// logged, if that was possible.
	OnHang func(error)
	// IsLeader reports whether the node is raft's leader, from the moment at which it wins the election.
	// It is called for each configuration entry, and must not block.
	IsLeader func() bool

	// VerifySnapshot, if set, checks the content of each new snapshot, read back from its file. If
	// it returns an error the snapshot is deleted, so it replaces neither the log nor an older one.
	VerifySnapshot func(io.Reader) error

	// Free returns the free bytes on the disk of dir. If it is nil, the system's value is used.
	Free func(dir string) (uint64, error)
	// Reserve is the free space to keep, in bytes; 0 means 64 MiB. The disk counts as full when less
	// than max(Reserve, 2 * the largest write so far) is free.
	Reserve uint64
	// JournalBytes is the size of a new journal, a multiple of 4 KiB from 16 KiB to 64 MiB; 0 means 4 MiB.
	JournalBytes int
	// Wake wakes the watchdog, every 100 ms. If it is nil, a timer does.
	Wake <-chan time.Time
	// Wrap, if set, returns a replacement for the real backend, to inject faults.
	Wrap func(Backend) Backend
}

func (c Config) withDefaults() Config {
	if c.Free == nil {
		c.Free = measureFreeBytes
	}
	if c.Reserve == 0 {
		c.Reserve = defaultReserve
	}
	if c.JournalBytes == 0 {
		c.JournalBytes = defaultJournalBytes
	}
	return c
}

func (c Config) validate() error {
	hasReporting := c.Logger != nil && c.Registry != nil
	hasCallbacks := c.OnFailure != nil && c.OnHang != nil && c.IsLeader != nil
	if c.Dir == "" || !hasReporting || !hasCallbacks {
		return errors.New("storage: Dir, Logger, Registry, OnFailure, OnHang and IsLeader must be set")
	}
	if blocks := c.JournalBytes / blockBytes; blocks < minJournalBlocks || blocks > maxJournalBlocks {
		return errors.New("storage: JournalBytes must be from 16 KiB to 64 MiB")
	}
	return nil
}

// Stores holds the open stores of a node. All of them are safe for concurrent use.
type Stores struct {
	// Logs, Stable and Snapshots are for raft.
	Logs      LogStore
	Stable    raft.StableStore
	Snapshots raft.SnapshotStore

	metrics   *metrics
	failStop  *failStop
	watchdog  *watchdog
	space     *freeSpace
	guard     *guardedBackend
	store     *store
	snapshots *snapshotStore
	checkLog  func() error // fails if a file of the log was deleted or replaced
	moveDue   <-chan struct{}

	stop      chan struct{}
	wg        sync.WaitGroup
	closeOnce sync.Once
	closeErr  error
}

// Open verifies and opens the storage in a directory. It returns an error, with no entry or vote
// changed, if the log is corrupt ([*CorruptError]), or if there is a gap between the snapshots and the
// log ([*GapError]). A corrupt snapshot is skipped if the one before it and the log have all entries.
func Open(cfg Config) (*Stores, error) {
	cfg = cfg.withDefaults()
	if err := cfg.validate(); err != nil {
		return nil, err
	}
	s := &Stores{metrics: newMetrics(cfg.Registry), stop: make(chan struct{})}
	s.failStop = newFailStop(cfg, s.metrics)
	s.watchdog = newWatchdog(cfg, s.metrics)
	s.space = newFreeSpace(cfg, s.metrics, s.watchdog)
	if err := s.open(cfg); err != nil {
		return nil, errors.Join(err, s.Close())
	}

	s.wg.Go(func() { s.watchdog.watchLoop(cfg.Wake, s.stop) })
	s.wg.Go(func() { s.watchdog.logStalls(s.stop) })
	s.wg.Go(func() { s.space.monitorLoop(s.stop) })
	s.wg.Go(s.checkFilesLoop)
	s.wg.Go(s.moveLoop)
	return s, nil
}

func (s *Stores) open(cfg Config) error {
	if err := s.openLog(cfg); err != nil {
		return err
	}
	if err := s.openSnapshots(cfg); err != nil {
		return err
	}
	return s.metrics.register(s)
}

// moveLoop empties the journal in the background. A failure trips the fail-stop.
func (s *Stores) moveLoop() {
	for {
		select {
		case <-s.stop:
			return
		case <-s.moveDue:
			if !s.Full() { // a move needs space, and the journal has room for the votes meanwhile
				_ = s.guard.Move()
			}
		}
	}
}

// checkFilesLoop checks every second whether another process has deleted files that a restart needs. A deleted
// log stops the node. A deleted snapshot only makes [Stores.SnapshotBytes] return 0, because the node can take
// another.
func (s *Stores) checkFilesLoop() {
	for {
		select {
		case <-s.stop:
			return
		case <-wakeup.Next(time.Second):
		}
		if err := s.checkLog(); err != nil {
			_ = s.failStop.trip(opStat, err)
			return
		}
		s.snapshots.forgetIfDeleted()
	}
}

// openLog opens the log on disk, and builds these layers on it. Each calls the one below:
//
//	s.Logs, s.Stable  raft's interfaces for the entries, and for the term and vote
//	s.store           serializes the writes of both, and adds the metadata record to each write
//	s.guard           stops the node if a call fails or hangs
//	journal           the file raft.journal, which has the newest writes
//	o.backend         the file raft.db
//
// The [metadata] record holds the term and vote, the range of the log, and the index of the newest snapshot. It says
// what the disk must have, so that lost data is detected.
func (s *Stores) openLog(cfg Config) error {
	path := filepath.Join(cfg.Dir, LogFile)
	if err := ensureLog(cfg, path); err != nil {
		return err
	}

	o, err := openBolt(path)
	if err != nil {
		return err
	}
	journal, journalFile, err := openJournal(cfg, o.backend, o.scan)
	journalPath := filepath.Join(cfg.Dir, JournalFile)
	if err != nil {
		return errors.Join(openFailed(journalPath, err), o.backend.Close())
	}
	s.moveDue = journal.moveDue
	var backend Backend = journal
	if cfg.Wrap != nil {
		backend = cfg.Wrap(backend)
	}

	s.guard = &guardedBackend{inner: backend, path: path, failStop: s.failStop, watchdog: s.watchdog}
	s.store = &store{backend: s.guard, path: path, failStop: s.failStop}
	s.checkLog = func() error { return cmp.Or(checkLinked(path, o.file), checkLinked(journalPath, journalFile)) }
	s.store.newest.Store(o.scan.metadata)
	s.Logs = &logStore{store: s.store, space: s.space, isLeader: cfg.IsLeader}
	s.Stable = &stableStore{store: s.store}
	return nil
}

// openSnapshots opens s.Snapshots, and checks that no entries are missing between the snapshots and the log.
func (s *Stores) openSnapshots(cfg Config) error {
	var err error
	s.snapshots, err = openSnapshots(cfg, s)
	if err != nil {
		return err
	}

	s.Snapshots = s.snapshots
	usable, err := s.snapshots.List()
	if err != nil {
		return err
	}

	// contents.SnapshotIndex is the newest snapshot according to the metadata record, and contents.Snapshot is the
	// newest usable one on disk. Snapshot is lower if a snapshot was lost, and higher if one was not recorded.
	meta := s.store.metadata()
	contents := Contents{First: meta.first, Last: meta.last, SnapshotIndex: meta.snapshotIndex}
	if len(usable) > 0 {
		contents.Snapshot = usable[0].Index
	}
	if err := CheckGap(cfg.Dir, contents); err != nil {
		return err
	}
	newestIsRecorded := contents.Snapshot <= meta.snapshotIndex
	if newestIsRecorded {
		return nil
	}

	// The last steps of taking a snapshot are to sync its checksum file, and to store its index in the metadata
	// record. The previous process crashed before it had completed them, so repeat both.
	if err := writeSum(filepath.Join(s.snapshots.dir, usable[0].ID)); err != nil {
		return s.snapshots.tripOnDiskFailure(err)
	}
	return s.store.setSnapshotIndex(contents.Snapshot)
}

// Full reports whether the disk is full, so that writes to the log are rejected. A node should
// not campaign then.
func (s *Stores) Full() bool { return s.space.full.Load() }

// SnapshotBytes returns the size of the newest usable snapshot, or 0 if there is none or it was deleted.
func (s *Stores) SnapshotBytes() uint64 {
	if newest := s.snapshots.newest.Load(); newest != nil {
		return uint64(newest.Size)
	}
	return 0
}

// Err returns the first failure, an [*Error]; nil if there was none.
func (s *Stores) Err() error { return s.failStop.peek() }

// Close waits for the calls in progress, closes the files, and returns when all goroutines have
// ended. If it returns nil, and so does [Stores.Err], the whole log is in raft.db, and the journal is not needed.
// While the disk hangs, it does not return. Shut raft down first. It is idempotent.
func (s *Stores) Close() error {
	s.closeOnce.Do(func() {
		if s.guard != nil {
			s.closeErr = s.guard.Close() // while the watchdog runs
		}
		close(s.stop)
		s.wg.Wait()
		s.metrics.unregister()
	})
	return s.closeErr
}
