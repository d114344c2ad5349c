package fsm

import (
	"errors"
	"fmt"
	"io"
	"slices"

	"go.etcd.io/bbolt"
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
	s, err := f.use()
	if err != nil {
		return err
	}
	f.endUse(s)
	next, err := f.createFile()
	if err != nil {
		return fmt.Errorf("restoring a snapshot: %w", err)
	}
	m, err := f.load(next.db, func(into loader) (meta, error) { return readSnapshot(source, into) })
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
	f.removedBytes, f.restoredIndex = 0, m.index
	if err := f.release(old); err != nil {
		f.logger.Warn("cannot delete an old state file", "error", err)
	}
	f.eventLog.Reset()
	f.logger.Info("restored a snapshot", "index", m.index, "term", m.term, "keys", m.keys)
	return nil
}

// load fills the empty db with what read passes to its loader.
func (f *FSM) load(db *bbolt.DB, read func(loader) (meta, error)) (meta, error) {
	b := &builder{db: db, limit: f.limits.LoadBytes}
	defer b.rollback()
	m, err := read(b)
	if err != nil {
		return meta{}, err
	}
	if err := b.begin(); err != nil {
		return meta{}, err
	}
	if err := putMeta(b.tx, m); err != nil {
		return meta{}, err
	}
	return m, b.commit()
}

// builder fills a state file in key order, in transactions of limited size, so that memory stays
// constant.
type builder struct {
	db    *bbolt.DB
	limit int       // bytes per transaction
	tx    *bbolt.Tx // nil between transactions
	bytes int       // in this transaction
}

func (b *builder) begin() error {
	if b.tx != nil {
		return nil
	}
	tx, err := b.db.Begin(true)
	if err != nil {
		return fmt.Errorf("beginning a transaction: %w", err)
	}
	b.tx, b.bytes = tx, 0
	return nil
}

func (b *builder) commit() error {
	tx := b.tx
	b.tx = nil
	if err := tx.Commit(); err != nil {
		return fmt.Errorf("committing the new state file: %w", err)
	}
	return nil
}

func (b *builder) rollback() {
	if b.tx != nil {
		_ = b.tx.Rollback() // the file is about to be deleted
	}
}

// meta implements loader. The meta value is written last.
func (b *builder) meta(meta) error { return nil }

// put implements loader.
func (b *builder) put(kind byte, key, value []byte) error {
	if err := b.begin(); err != nil {
		return err
	}
	to := bucket(b.tx, bucketOf(kind))
	to.FillPercent = 0.9
	if err := to.Put(key, slices.Clone(value)); err != nil {
		return fmt.Errorf("writing the new state file: %w", err)
	}
	if b.bytes += len(key) + len(value); b.bytes >= b.limit {
		return b.commit()
	}
	return nil
}
