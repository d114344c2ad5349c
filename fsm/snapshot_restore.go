package fsm

import (
	"errors"
	"fmt"
	"io"
	"slices"
)

// Restore replaces the state with a snapshot and closes source. raft calls it at startup, and when the leader
// sends a snapshot to a node that lags behind.
//
// It builds a new state file and switches to it only after verifying the whole snapshot, so an error leaves the state
// unchanged. Reads in progress continue to see the old state. Errors: [*CorruptSnapshotError], and
// [*UnknownSnapshotError] for an unsupported version, which also goes to [Config].OnFailure.
//
// A snapshot older than a previously restored one is verified and ignored (see [FSM.Snapshot]).
func (f *FSM) Restore(source io.ReadCloser) error {
	f.writeMu.Lock()
	defer f.writeMu.Unlock()
	err := f.restore(source)
	return errors.Join(err, source.Close())
}

func (f *FSM) restore(source io.Reader) error {
	if err := f.failure(); err != nil {
		return err
	}
	if err := f.checkOpen(); err != nil {
		return err
	}

	next, err := f.createFile()
	if err != nil {
		return fmt.Errorf("restoring a snapshot: %w", err)
	}
	deleteNext := func() { f.releaseFile(next) }

	m, err := f.load(next, source)
	if unknown, ok := errors.AsType[*UnknownSnapshotError](err); ok {
		f.onFailure(unknown) // raft would discard this error, and retry
	}
	if err != nil {
		deleteNext()
		return fmt.Errorf("restoring a snapshot: %w", err)
	}
	if m.index < f.restoredIndex {
		// Ignore a snapshot that would move the state backward. raft cannot tell, because a snapshot can contain more
		// entries than raft has recorded for it. Suppose that raft lists the previous snapshot at index 100, while its
		// content reached 105. raft considers a snapshot at 103 newer, but restoring it would undo two entries.
		deleteNext()
		return nil
	}

	f.switchTo(next, m)
	f.logger.Info("restored a snapshot", "index", m.index, "term", m.term, "keys", m.keys)
	return nil
}

// checkOpen returns [ErrClosed] after [FSM.Close].
func (f *FSM) checkOpen() error {
	current, err := f.acquireFile()
	if err != nil {
		return err
	}
	f.releaseFile(current)
	return nil
}

// switchTo makes next the state file. Readers get it and its meta m at once.
func (f *FSM) switchTo(next *stateFile, m meta) {
	var old *stateFile
	f.applied.replace(m, func() { old = f.swapFile(next) })
	f.restoredIndex = m.index
	if err := f.discardFile(old); err != nil {
		f.logger.Warn("cannot delete an old state file", "error", err)
	}

	f.eventLog.Reset()
}

// load fills an empty file from a snapshot, and returns the snapshot's [meta]: its log index, counters and settings.
func (f *FSM) load(s *stateFile, snapshot io.Reader) (meta, error) {
	b := &builder{file: s, limit: f.limits.LoadBytes}
	m, err := readSnapshot(snapshot, f.maxEntryVersion, b)
	if err != nil {
		return meta{}, err
	}
	return m, b.commit()
}

// builder is the [loader] that receives the verified content of a snapshot, and writes it to a new state file.
// It commits transactions of limited size, which bounds its memory.
type builder struct {
	file  *stateFile
	limit int // bytes per transaction
	batch storeBatch
	bytes int // in batch
}

func (b *builder) commit() error {
	if err := b.file.store.write(b.batch, loadFill); err != nil {
		return fmt.Errorf("writing the new state file: %w", err)
	}
	b.batch = storeBatch{}
	b.bytes = 0
	return nil
}

// meta implements loader. It writes nothing, because a [meta], the state's counters and settings, is kept only in
// memory.
func (b *builder) meta(meta) error { return nil }

// put implements loader. It adds a key and its value to the next transaction. A session also goes into the
// file's in-memory index.
func (b *builder) put(kind byte, key, value []byte) error {
	if kind == frameSession && holdsSession(key) { // the sessions bucket has other kinds of row too
		s, err := decodeSession(row{string(key), value})
		if err != nil {
			return err
		}
		rowKind := key[0] // a session, or the tombstone of an expired one
		b.file.sessions.add(rowKind, s)
	}
	writes := &b.batch[bucketOf(kind)]
	*writes = append(*writes, keyValue{slices.Clone(key), slices.Clone(value)})
	b.bytes += len(key) + len(value)
	if b.bytes >= b.limit {
		return b.commit()
	}
	return nil
}
