package fsm

import (
	"fmt"
	"slices"
	"strings"
	"unsafe"

	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"

	"github.com/leasenode/leasenode/fsm/eventlog"
	"github.com/leasenode/leasenode/fsm/query"
	"github.com/leasenode/leasenode/lease"
)

// writeBuffer collects what several calls of [FSM.ApplyBatch] change, and writes it to the
// state file in one transaction. Each record is written once, in key order, however often it
// changes: a transaction costs many times as much as a record. Invariant: it has whole log
// entries only.
type writeBuffer struct {
	// latest is the highest supported version of entries.
	latest  uint64
	limits  Limits
	tx      *bbolt.Tx
	records *bbolt.Bucket
	indexes [2]*bbolt.Bucket
	counts  *prefixCounts
	loaded  map[string]*bufferedRecord
	// bytes is the approximate memory that the loaded records keep alive: their texts share
	// the memory of the entries.
	bytes int
	// removedBytes is the size of the records that were removed.
	removedBytes int64
	// unsummed are the records that have changed since meta's sum was updated.
	unsummed []*bufferedRecord
	meta     meta
	scratch  []byte
	appliedBatch
	// failed says that an entry was applied in part, or that a commit failed: nothing may be
	// committed from then on.
	failed bool
}

// appliedBatch is the result of one call of [FSM.ApplyBatch].
type appliedBatch struct {
	changed []*bufferedRecord
	digests []query.Digest
	entries []eventlog.AppliedEntry // for the event log
}

// bufferedRecord is a record that an entry has read or changed.
type bufferedRecord struct {
	key     string
	current *stored // nil if there is none
	// value is the encoded record as meta's sum counts it; nil if it is not part of the sum.
	// It is immutable. hash is its hash, if hashed.
	value    []byte
	hash     hashSum
	hashed   bool
	dirty    bool // differs from the state file
	inBatch  bool // is in appliedBatch.changed
	unsummed bool // is in writeBuffer.unsummed
}

// newWriteBuffer begins a write transaction on s, whose meta is m.
func (f *FSM) newWriteBuffer(s *stateFile, m meta) (*writeBuffer, error) {
	tx, err := s.db.Begin(true)
	if err != nil {
		return nil, fmt.Errorf("beginning a transaction: %w", err)
	}
	b := &writeBuffer{latest: f.latest, limits: f.limits, tx: tx, counts: &s.counts, records: bucket(tx, recordsBucket), loaded: map[string]*bufferedRecord{}, meta: m}
	for which := range b.indexes {
		b.indexes[which] = bucket(tx, indexBucket(which))
		// Keys are appended only, so pages can be full.
		b.indexes[which].FillPercent = 0.95
	}
	return b, nil
}

// full reports whether the buffer has to be flushed.
func (b *writeBuffer) full() bool {
	return len(b.loaded) >= b.limits.BufferRecords || b.bytes >= b.limits.BufferBytes
}

// beginBatch starts a new appliedBatch.
func (b *writeBuffer) beginBatch() {
	for _, r := range b.changed {
		r.inBatch = false
	}
	b.appliedBatch = appliedBatch{changed: b.changed[:0], digests: b.digests[:0]}
}

// record implements [records].
func (b *writeBuffer) record(key string) (*stored, error) {
	r, err := b.load(key)
	if err != nil {
		return nil, err
	}
	return r.current, nil
}

func (b *writeBuffer) load(key string) (*bufferedRecord, error) {
	if r, ok := b.loaded[key]; ok {
		return r, nil
	}
	r := &bufferedRecord{key: key, value: b.records.Get([]byte(key))}
	if r.value != nil {
		var err error
		if r.current, err = decodeRecord(key, string(r.value)); err != nil {
			return nil, err
		}
	}
	b.bytes += len(key) + 2*len(r.value)
	b.loaded[key] = r
	return r, nil
}

// nextMeta returns the meta with which the entry at index and term is applied.
func (b *writeBuffer) nextMeta(index, term uint64) (meta, error) {
	m := b.meta
	if index <= m.index || term < m.term {
		return meta{}, &InvariantError{Problem: fmt.Sprintf("entry %d of term %d would follow entry %d of term %d", index, term, m.index, m.term)}
	}
	m.index, m.term = index, term
	return m, nil
}

// apply applies one log entry and returns its response. After an error the buffer is
// unchanged, unless it has failed.
func (b *writeBuffer) apply(log *raft.Log) (any, error) {
	m, err := b.nextMeta(log.Index, log.Term)
	if err != nil {
		return nil, err
	}
	if log.Type != raft.LogCommand {
		b.meta = m
		b.keepDigest()
		b.entries = append(b.entries, eventlog.AppliedEntry{Index: m.index, Now: m.now})
		return nil, nil
	}
	e, err := decodeEntry(log.Data, b.latest)
	if err != nil {
		return nil, err
	}
	done, err := applyEntry(b, m, e)
	if err != nil {
		return nil, err
	}
	if err := b.applyEffects(done, len(log.Data)); err != nil {
		b.failed = true
		return nil, err
	}
	b.keepDigest()
	return done.response, nil
}

// applyEffects adds the effects of an entry of size bytes. An error is one of the state
// file.
func (b *writeBuffer) applyEffects(e effects, size int) error {
	b.meta = e.meta
	b.bytes += size
	entry := eventEntry(e, size)
	var references [2][]reference
	for i, c := range e.changes {
		r, err := b.load(c.key())
		if err != nil {
			return err
		}
		b.counts.update(c)
		entry.Changes[i] = c.event()
		// The event's texts share the memory of the log entry and of the previous value.
		entry.Bytes += len(r.value)
		r.current, r.dirty = c.after, true
		if !r.inBatch {
			r.inBatch = true
			b.changed = append(b.changed, r)
		}
		if !r.unsummed {
			r.unsummed = true
			b.unsummed = append(b.unsummed, r)
		}
		which := lifecycle
		if c.op == lease.OpRenew {
			which = renewals
		}
		references[which] = append(references[which], reference{ordinal: c.position.Ordinal, key: r.key, retired: c.retired})
	}
	for which, refs := range references {
		if err := b.indexOperations(which, refs); err != nil {
			return err
		}
	}
	b.entries = append(b.entries, entry)
	return nil
}

// eventEntry returns e for the event log, with zero changes to be filled in.
func eventEntry(e effects, size int) eventlog.AppliedEntry {
	entry := eventlog.AppliedEntry{Index: e.meta.index, Now: e.meta.now, Wall: e.wall, Bytes: size + len(e.changes)*int(unsafe.Sizeof(eventlog.RecordChange{}))}
	if len(e.changes) > 0 {
		entry.Changes = make([]eventlog.RecordChange, len(e.changes))
	}
	return entry
}

// event returns c for the event log. A retired key has its last record on both sides.
func (c change) event() eventlog.RecordChange {
	e := eventlog.RecordChange{Op: c.op}
	if c.before != nil {
		e.Before = c.before.record
	}
	if c.after == nil {
		e.After, e.By = e.Before, c.retired.by
		return e
	}
	e.After, e.By = c.after.record, c.after.history[len(c.after.history)-1].by
	return e
}

// indexOperations adds the operations of an entry to an index, and removes the oldest
// entries beyond the allowed number of operations, but never this one.
func (b *writeBuffer) indexOperations(which int, references []reference) error {
	if len(references) == 0 {
		return nil
	}
	index, n := b.indexes[which], &b.meta.references[which]
	if err := index.Put(indexKey(b.meta.index), appendReferences(nil, references)); err != nil {
		return fmt.Errorf("writing the operations of log index %d: %w", b.meta.index, err)
	}
	*n += uint64(len(references))
	for range b.limits.TrimEntries {
		if *n <= b.meta.settings.HistoryOperations || *n <= uint64(len(references)) {
			break
		}
		key, value := index.Cursor().First()
		r := &reader{in: string(value[:min(len(value), 10)])}
		if *n -= min(*n, r.uvarint()); r.bad != nil {
			return corruptIndex(key, r.bad)
		}
		if err := index.Delete(slices.Clone(key)); err != nil {
			return fmt.Errorf("trimming the operations of log index %x: %w", key, err)
		}
	}
	return nil
}

// keepDigest records the digest after an entry. It is called after each one, so that the kept
// digests do not depend on how entries are batched.
func (b *writeBuffer) keepDigest() {
	b.updateSum()
	b.digests = append(b.digests, b.meta.digest())
}

// updateSum brings meta's sum up to date with the changed records.
func (b *writeBuffer) updateSum() {
	for _, r := range b.unsummed {
		if r.value != nil {
			if !r.hashed {
				r.hash, b.scratch = recordHash(b.scratch, r.key, r.value)
			}
			b.meta.sum.subtract(r.hash)
		}
		b.bytes -= len(r.value)
		r.unsummed = false
		if r.current == nil { // retired
			b.removedBytes += int64(len(r.key) + len(r.value))
			r.value, r.hashed = nil, false
			continue
		}
		r.value = appendRecord(make([]byte, 0, len(r.value)+64), r.current)
		b.bytes += len(r.value)
		r.hash, b.scratch = recordHash(b.scratch, r.key, r.value)
		r.hashed = true
		b.meta.sum.add(r.hash)
	}
	b.unsummed = b.unsummed[:0]
}

// commit writes all changed records and meta, and ends the transaction.
func (b *writeBuffer) commit() error {
	changed := make([]*bufferedRecord, 0, len(b.loaded))
	for _, r := range b.loaded {
		if r.dirty {
			changed = append(changed, r)
		}
	}
	slices.SortFunc(changed, func(a, b *bufferedRecord) int { return strings.Compare(a.key, b.key) })
	for _, r := range changed {
		if r.value == nil {
			if err := b.records.Delete([]byte(r.key)); err != nil {
				return fmt.Errorf("removing the record of %q: %w", r.key, err)
			}
			continue
		}
		if err := b.records.Put([]byte(r.key), r.value); err != nil {
			return fmt.Errorf("writing the record of %q: %w", r.key, err)
		}
	}
	if err := putMeta(b.tx, b.meta); err != nil {
		return err
	}
	if err := b.tx.Commit(); err != nil {
		return fmt.Errorf("committing up to log index %d: %w", b.meta.index, err)
	}
	return nil
}

// rollback ends the transaction without writing. After a commit it does nothing.
func (b *writeBuffer) rollback() {
	_ = b.tx.Rollback() // fails only if it was ended before
}
