package fsm

import (
	"errors"
	"fmt"
	"io"
	"slices"
)

// Restore replaces the state with a snapshot and closes source. It builds a new state file and
// switches to it only after verifying the whole snapshot, so an error leaves the state unchanged.
// Reads in progress continue to see the old state. Errors: [*CorruptSnapshotError], and
// [*UnknownSnapshotError] for an unsupported format.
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
	s, err := f.use() // only to fail if the FSM is closed
	if err != nil {
		return err
	}

	f.endUse(s)
	next, err := f.createFile()
	if err != nil {
		return fmt.Errorf("restoring a snapshot: %w", err)
	}

	m, err := f.load(next, source)
	if err == nil && m.settings.EntryVersion > f.latest {
		err = &UnknownEntryError{Field: "version", Number: m.settings.EntryVersion, Latest: f.latest}
		f.onFailure(err) // a retry cannot succeed
	}
	if err != nil {
		f.endUse(next)
		return fmt.Errorf("restoring a snapshot: %w", err)
	}
	if m.index < f.restoredIndex {
		// The previous snapshot had entries beyond its raft index, and beyond this snapshot.
		f.endUse(next)
		return nil
	}

	var old *stateFile
	f.applied.replace(m, func() { old = f.swap(next) })
	f.restoredIndex = m.index
	if err := f.release(old); err != nil {
		f.logger.Warn("cannot delete an old state file", "error", err)
	}

	f.eventLog.Reset()
	f.logger.Info("restored a snapshot", "index", m.index, "term", m.term, "keys", m.keys)
	return nil
}

// load fills an empty file from a snapshot.
func (f *FSM) load(s *stateFile, snapshot io.Reader) (meta, error) {
	b := &builder{file: s, limit: f.limits.LoadBytes}
	m, err := readSnapshot(snapshot, b)
	if err != nil {
		return meta{}, err
	}
	return m, b.commit()
}

// builder fills a state file in key order, in transactions of limited size, which bounds its memory.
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

// meta implements loader. The meta value is kept only in memory.
func (b *builder) meta(meta) error { return nil }

// put implements loader.
func (b *builder) put(kind byte, key, value []byte) error {
	if kind == frameSession && key[0] <= rowTombstone {
		s, err := decodeSession(row{string(key), value})
		if err != nil {
			return err
		}
		b.file.sessions.add(key[0], s)
	}
	to := &b.batch[bucketOf(kind)]
	*to = append(*to, keyValue{slices.Clone(key), slices.Clone(value)})
	b.bytes += len(key) + len(value)
	if b.bytes >= b.limit {
		return b.commit()
	}
	return nil
}
