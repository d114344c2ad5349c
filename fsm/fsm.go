package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// Config configures an FSM.
type Config struct {
	// Dir is the directory of the state file. Open creates it if necessary and deletes existing
	// state files. The caller must ensure that only one FSM uses it at a time.
	Dir string
	// Logger may be nil.
	Logger hclog.Logger
	// OnFailure, if set, is called once with the first fatal error. It runs on the goroutine that
	// hit the error, either a reader or the apply loop before it responds, so it must not wait for
	// raft.
	OnFailure func(error)
	// EntryVersion is the highest supported version of log entries; 0 means the default,
	// [EntryVersion]. Tests of upgrades set a higher one.
	EntryVersion uint64
	// EventLog limits the events retained for watchers.
	EventLog eventlog.Limits
	// Limits are the thresholds; the zero value means [DefaultLimits].
	Limits Limits
}

// FSM is the replicated state machine. It implements [raft.BatchingFSM]. Only raft calls
// Apply, ApplyBatch, Snapshot and Restore, one at a time; all other methods are safe for
// concurrent use.
//
// An applied entry first changes only memory, and readers see it through f.applied. Its changes reach the state
// file with some later flush of the write buffer. Restoring a snapshot replaces that file with a new one while
// readers may still use the old one. So files are reference-counted: see [FSM.acquireFile].
type FSM struct {
	dir             string
	logger          hclog.Logger
	onFailure       func(error)
	limits          Limits
	maxEntryVersion uint64 // highest supported version of entries

	// writeMu is held while the state is changed.
	writeMu      sync.Mutex
	filesCreated int // state files created so far; guarded by writeMu
	// buffer has applied the entries since the last flush; nil if there are none.
	// Guarded by writeMu.
	buffer *writeBuffer
	// restoredIndex is the index of the last entry in the restored snapshot. Guarded by writeMu.
	restoredIndex uint64
	// fatalErr is the error that stopped the FSM permanently.
	fatalErr atomic.Pointer[error]

	// fileMu guards file, which is nil after Close.
	fileMu sync.RWMutex
	file   *stateFile

	// applied shows readers the cluster-wide state (see [meta]) and the buffered changes, as of the last applied
	// entry.
	applied *appliedView

	// prepareMu guards prepared, the scratch space of PrepareEntry.
	prepareMu sync.Mutex
	prepared  []protocol.Mutation

	eventLog *eventlog.Log
}

var _ raft.BatchingFSM = (*FSM)(nil)

// Open deletes leftover state files and returns an empty FSM at index 0. The caller must close it.
func Open(config Config) (*FSM, error) {
	f := &FSM{
		dir:             config.Dir,
		logger:          config.Logger,
		onFailure:       config.OnFailure,
		maxEntryVersion: cmp.Or(config.EntryVersion, EntryVersion),
	}
	f.limits = cmp.Or(config.Limits, DefaultLimits())
	if f.logger == nil {
		f.logger = hclog.NewNullLogger()
	}

	if f.onFailure == nil {
		f.onFailure = func(error) {}
	}
	if err := os.MkdirAll(f.dir, 0o700); err != nil {
		return nil, fmt.Errorf("creating the directory of the state file: %w", err)
	}

	old, err := filepath.Glob(filepath.Join(f.dir, filePattern))
	if err != nil {
		return nil, fmt.Errorf("looking for old state files: %w", err)
	}

	for _, path := range old {
		if err := os.Remove(path); err != nil && !errors.Is(err, fs.ErrNotExist) {
			return nil, fmt.Errorf("deleting an old state file: %w", err)
		}
	}

	f.file, err = f.createFile()
	if err != nil {
		return nil, err
	}

	f.applied = newAppliedView()
	f.eventLog = eventlog.Open(eventLogState{f}, config.EventLog)
	return f, nil
}

// EventLog returns the events of the applied entries. It is closed with f.
func (f *FSM) EventLog() *eventlog.Log { return f.eventLog }

func (f *FSM) createFile() (*stateFile, error) {
	f.filesCreated++
	return createStateFile(f.dir, f.filesCreated, f.limits)
}

// Close deletes the state file as soon as the snapshots and views that read it are done. All
// later calls return [ErrClosed]. Close is idempotent.
func (f *FSM) Close() error {
	f.eventLog.Close()
	f.writeMu.Lock()
	defer f.writeMu.Unlock()
	old := f.swapFile(nil)
	return f.discardFile(old)
}

// swapFile makes next the current state file and returns the previous one.
func (f *FSM) swapFile(next *stateFile) *stateFile {
	f.fileMu.Lock()
	defer f.fileMu.Unlock()
	old := f.file
	f.file = next
	return old
}

// discardFile drops the write buffer, and releases the FSM's own reference to old, the previous state file or nil.
// The caller holds writeMu.
func (f *FSM) discardFile(old *stateFile) error {
	if f.buffer != nil {
		f.buffer.rollback()
		f.buffer = nil
	}
	if old == nil {
		return nil
	}
	return old.release()
}

// acquireFile takes a reference to the current state file. The caller must call [FSM.releaseFile].
func (f *FSM) acquireFile() (*stateFile, error) {
	f.fileMu.RLock()
	defer f.fileMu.RUnlock()
	if f.file == nil {
		return nil, ErrClosed
	}
	f.file.users.Add(1)
	return f.file, nil
}

// Apply applies one log entry, as [FSM.ApplyBatch] does.
func (f *FSM) Apply(log *raft.Log) any { return f.ApplyBatch([]*raft.Log{log})[0] }

// ApplyBatch applies log entries and returns one response for each:
//
//   - an opening entry, with which a new leader begins its term: [Opened]
//   - a batch: one [protocol.Outcome] per mutation, in a slice, or a [*TermError]
//   - a settings change: the new [Settings] or a [*lease.InvalidError]
//   - a restore step: [lease.RestoreProgress], a [*lease.RestoreError] or a [*TermError]
//   - a non-command entry, or one that the restored snapshot contains (see [FSM.Snapshot]): nil
//
// A fatal error is the response to the entry that caused it and to all later entries; preceding
// entries are applied normally. If the state file fails, every entry in the call gets the error.
// After [FSM.Close] the response is [ErrClosed].
//
// Changes go to the write buffer, which is flushed when full and before a scan.
func (f *FSM) ApplyBatch(logs []*raft.Log) []any {
	var responses []any
	err := f.changeState(func() error {
		if err := f.failure(); err != nil {
			return err
		}
		var err error
		responses, err = f.applyBatch(logs)
		return err
	})
	// The entries that were not applied get the error as their response.
	for len(responses) < len(logs) {
		responses = append(responses, err)
	}
	return responses
}

// changeState calls update, which may change the state, with writeMu held. The first error stops the FSM
// permanently.
func (f *FSM) changeState(update func() error) error {
	var firstFailure error
	defer func() { // runs after the unlock below, so that OnFailure is not called with writeMu held
		if firstFailure != nil {
			f.reportFailure(firstFailure)
		}
	}()

	f.writeMu.Lock()
	defer f.writeMu.Unlock()
	err := update()
	if err == nil || errors.Is(err, ErrClosed) {
		return err
	}
	if isFirst := f.fatalErr.CompareAndSwap(nil, new(err)); isFirst {
		firstFailure = err
	}
	return err
}

// stopIfCorrupt stops the FSM permanently if err, the result of a read, is a [*CorruptStateError].
func (f *FSM) stopIfCorrupt(err error) {
	if _, corrupt := errors.AsType[*CorruptStateError](err); !corrupt {
		return
	}
	if isFirst := f.fatalErr.CompareAndSwap(nil, new(err)); isFirst {
		f.reportFailure(err)
	}
}

func (f *FSM) reportFailure(err error) {
	f.logger.Error("state machine failed; stopping the node", "error", err)
	f.onFailure(err)
}

// failure returns the error that stopped the FSM permanently, or nil.
func (f *FSM) failure() error {
	if failed := f.fatalErr.Load(); failed != nil {
		return *failed
	}
	return nil
}

// applyBatch applies entries until one fails. It returns the responses to the entries before that one, and the
// error. If the write buffer or the state file has failed, it returns no responses.
func (f *FSM) applyBatch(logs []*raft.Log) ([]any, error) {
	b, err := f.openBuffer()
	if err != nil {
		return nil, err
	}

	// The entries that the restored snapshot contains are skipped, with a nil response.
	fresh := entriesAfter(logs, f.restoredIndex)
	responses := make([]any, len(logs)-len(fresh), len(logs))
	events := make([]eventlog.AppliedEntry, 0, len(fresh))
	var entryErr error
	for _, log := range fresh {
		response, entryEvents, err := b.apply(log)
		if err != nil {
			entryErr = fmt.Errorf("applying log entry %d of term %d: %w", log.Index, log.Term, err)
			break
		}
		responses = append(responses, response)
		events = append(events, entryEvents)
	}

	// Readers already see each entry that b.apply has completed, so watchers get its events even if a later
	// entry has failed.
	f.eventLog.Add(events)
	if b.failed {
		// b.apply stopped partway through an entry and returned an error, so entryErr is not nil. The buffer
		// holds a part of that entry, and can never be flushed.
		return nil, entryErr
	}
	if b.full() {
		if err := f.flushLocked(); err != nil {
			return nil, err
		}
	}
	return responses, entryErr
}

// entriesAfter returns entries without the leading ones up to index.
func entriesAfter(entries []*raft.Log, index uint64) []*raft.Log {
	for len(entries) > 0 && entries[0].Index <= index {
		entries = entries[1:]
	}
	return entries
}

// openBuffer returns the write buffer, and opens one if there is none. The caller holds
// writeMu.
func (f *FSM) openBuffer() (*writeBuffer, error) {
	if f.buffer != nil {
		return f.buffer, nil
	}
	s, err := f.acquireFile()
	if err != nil {
		return nil, err
	}
	// The buffer needs no reference of its own. The FSM holds one to the current file, and discardFile drops
	// the buffer before it releases that reference.
	defer f.releaseFile(s)
	f.buffer, err = f.newWriteBuffer(s)
	return f.buffer, err
}

// flushLocked commits the write buffer. Rows that are not due stay in f.applied. The caller holds writeMu.
func (f *FSM) flushLocked() error {
	b := f.buffer
	if b == nil {
		return nil
	}
	if b.failed { // it cannot be flushed, and the caller must not read the outdated state file
		return f.failure()
	}
	if err := b.commit(); err != nil {
		b.failed = true
		return err
	}
	f.buffer = nil
	return nil
}

// releaseFile drops a reference to s. Failing to close or delete an old file is harmless, so it is only
// logged.
func (f *FSM) releaseFile(s *stateFile) {
	if err := s.release(); err != nil {
		f.logger.Warn("cannot delete an old state file", "error", err)
	}
}

// Clock returns the cluster clock and the latest expiry of any lease or session, as of the last
// applied entry. It is cheap.
func (f *FSM) Clock() (now, latestEnd lease.Instant) {
	m := f.applied.latest()
	return m.now, m.latestEnd
}

// AppliedIndex returns the index of the last log entry that is applied and visible to readers. raft does not
// pass its no-op and barrier entries to the FSM, so the result can be lower than raft's own applied index.
func (f *FSM) AppliedIndex() uint64 { return f.applied.latest().index }

// Keys returns the number of records.
func (f *FSM) Keys() uint64 { return f.applied.latest().keys }

// Settings returns the cluster settings. It reports false before the first opening entry.
func (f *FSM) Settings() (Settings, bool) {
	m := f.applied.latest()
	return m.settings, m.opened
}

// Digests returns up to 64 state digests in index order: those of the last 16 entries and those at
// multiples of 64. A restart or a snapshot restore clears them.
func (f *FSM) Digests() []query.Digest { return f.applied.digests() }
