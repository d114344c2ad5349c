package fsm

import (
	"bytes"
	"fmt"
	"maps"
	"slices"

	"go.etcd.io/bbolt"
)

// A bbolt file never shrinks. After many keys were retired, the state is copied to a new file while
// entries are applied, and what has changed meanwhile follows.

const (
	// maxChangedKeys bounds the keys that change during a copy. With more, it is given up.
	maxChangedKeys = 1_000_000
)

// compaction is a copy of the state file that is being made.
type compaction struct {
	// changed are the records that were written or removed since it began; guarded by writeMu.
	changed map[string]struct{}
}

// Compact gives the space of removed records back to the disk, if that is worth a copy of the state.
// It returns without an error if it is not, or if too much changes meanwhile. An error is one of the
// new file; the state is unchanged then. Entries are applied meanwhile.
func (f *FSM) Compact() error {
	s, err := f.use()
	if err != nil {
		return err
	}
	defer f.endUse(s)
	f.writeMu.Lock()
	worth := f.removedBytes >= f.limits.CompactBytes && f.limits.CompactRatio*f.removedBytes >= f.Bytes() && f.compaction == nil
	f.writeMu.Unlock()
	if !worth {
		return nil
	}
	if err := f.compact(s, f.yield); err != nil {
		return fmt.Errorf("compacting the state file: %w", err)
	}
	return nil
}

// compact replaces s, the current state file. It calls copied before it looks at what has changed
// since it began.
func (f *FSM) compact(s *stateFile, copied func()) error {
	next, tx, err := f.beginCompaction(s)
	if err != nil || next == nil {
		return err
	}
	b := &builder{db: next.db, limit: f.limits.LoadBytes}
	err = copyState(b, tx)
	_ = tx.Rollback() // fails only if it was ended before
	copied()
	f.writeMu.Lock()
	defer f.writeMu.Unlock()
	changed := f.compaction.changed
	f.compaction = nil
	if err == nil {
		err = f.flushLocked()
	}
	if err != nil || f.file != s || len(changed) > maxChangedKeys { // it was replaced, or is busy
		b.rollback()
		f.endUse(next)
		return err
	}
	if err = catchUp(b, s.db, changed); err != nil {
		b.rollback()
		f.endUse(next)
		return err
	}
	before := f.Bytes()
	f.removedBytes = 0
	if err := f.release(f.swap(next)); err != nil {
		f.logger.Warn("cannot delete an old state file", "error", err)
	}
	f.logger.Info("compacted the state file after keys were retired", "bytes_before", before, "bytes", f.Bytes())
	return nil
}

// beginCompaction returns the new file, and a transaction that has the state. From then on changes are
// recorded. It returns nil if s is no longer the current file.
func (f *FSM) beginCompaction(s *stateFile) (*stateFile, *bbolt.Tx, error) {
	f.writeMu.Lock()
	defer f.writeMu.Unlock()
	if err := f.failure(); err != nil || f.file != s {
		return nil, nil, err
	}
	if err := f.flushLocked(); err != nil {
		return nil, nil, err
	}
	next, err := f.createFile()
	if err != nil {
		return nil, nil, err
	}
	tx, err := s.db.Begin(false)
	if err != nil {
		f.endUse(next)
		return nil, nil, err
	}
	f.compaction = &compaction{changed: map[string]struct{}{}}
	return next, tx, nil
}

func copyState(b *builder, tx *bbolt.Tx) error {
	for _, kind := range []byte{frameRecord, frameLifecycle, frameRenewals} {
		cursor := bucket(tx, bucketOf(kind)).Cursor()
		for key, value := cursor.First(); key != nil; key, value = cursor.Next() {
			if err := b.put(kind, key, value); err != nil {
				return err
			}
		}
	}
	return nil
}

// catchUp writes what has changed in from since the copy began, and ends the copy.
func catchUp(b *builder, from *bbolt.DB, changed map[string]struct{}) error {
	tx, err := from.Begin(false)
	if err != nil {
		return err
	}
	defer func() { _ = tx.Rollback() }() // fails only if it was ended before
	for _, key := range slices.Sorted(maps.Keys(changed)) {
		if err := b.begin(); err != nil {
			return err
		}
		value := bucket(tx, recordsBucket).Get([]byte(key))
		if value != nil {
			err = b.put(frameRecord, []byte(key), value)
		} else {
			err = bucket(b.tx, recordsBucket).Delete([]byte(key))
		}
		if err != nil {
			return err
		}
	}
	for _, kind := range []byte{frameLifecycle, frameRenewals} {
		if err := b.catchUpIndex(kind, bucket(tx, bucketOf(kind))); err != nil {
			return err
		}
	}
	m, err := readMeta(tx)
	if err != nil {
		return err
	}
	if err := b.begin(); err != nil {
		return err
	}
	if err := putMeta(b.tx, m); err != nil {
		return err
	}
	return b.commit()
}

// catchUpIndex makes an index that of from: entries were removed at its beginning, and added at its
// end.
func (b *builder) catchUpIndex(kind byte, from *bbolt.Bucket) error {
	if err := b.begin(); err != nil {
		return err
	}
	to := bucket(b.tx, bucketOf(kind))
	first, _ := from.Cursor().First()
	for key, _ := to.Cursor().First(); key != nil && (first == nil || bytes.Compare(key, first) < 0); key, _ = to.Cursor().First() {
		if err := to.Delete(bytes.Clone(key)); err != nil {
			return err
		}
	}
	last, _ := to.Cursor().Last()
	last = bytes.Clone(last)
	cursor := from.Cursor()
	key, value := cursor.First()
	if last != nil {
		if key, value = cursor.Seek(last); bytes.Equal(key, last) {
			key, value = cursor.Next()
		}
	}
	for ; key != nil; key, value = cursor.Next() {
		if err := b.put(kind, key, value); err != nil {
			return err
		}
	}
	return nil
}
