package fsm

import (
	"bytes"
	"cmp"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
)

// writeBuffer collects the changes of several [FSM.ApplyBatch] calls and commits them in one
// transaction, because a transaction costs far more than a record. Each record is written once, in
// key order. Invariant: it contains only whole log entries.
//
// Each entry passes through three steps. First, effectsOf() works out what the entry changes, by running the lease
// rules of apply.go. Then applyEffects() stores those changes in the buffer, and publish() shows them to readers.
//
// b.meta has the state's counters, including a sum of hashes by which nodes compare their states (digest.go). Whenever
// a record or a session changes, its old hash is subtracted from that sum, and its new one is added.
//
// The buffer holds three kinds of data:
//
//   - Records, by key.
//   - Rows of the sessions bucket: one for each session, attached lease and detachment (session.go). A row with
//     a nil value is a deletion.
//   - The two indexes that make up the history of all keys: renewals, and lifecycle for all other operations.
//     Each maps a log index to a list of references to that entry's operations.
type writeBuffer struct {
	// sessionReader provides b.file, a read transaction of the state file, which lacks the changes of this buffer. It
	// also provides b.buffered, the session rows that are published but not yet committed.
	sessionReader
	*sessionIndex
	// maxEntryVersion is the highest supported version of entries.
	maxEntryVersion uint64
	limits          Limits
	store           *store
	indexes         [2]indexBuffer
	counts          *prefixCounts              // the number of keys under each prefix, for quotas
	loaded          map[string]*bufferedRecord // all records that entries have read or changed
	// bytes is the approximate memory that the buffer keeps alive. That includes the log entries, because the
	// strings of a record point into the entry that set them.
	bytes int
	// changedRecords and changedRows were set since the last call of publish().
	changedRows    []row
	changedRecords []*bufferedRecord
	meta           meta
	// These three are reused only to avoid allocations.
	scratch    []byte
	references []reference
	mutations  []lease.Mutation
	// view is where applied entries become visible.
	view *appliedView
	// failed is set after a partially applied entry or a failed commit. The buffer must not be
	// committed afterwards.
	failed bool
}

// bufferedRecord is a record that an entry has read or changed.
type bufferedRecord struct {
	key     string
	current *stored // nil if there is none
	// value is the encoding of the record as of the last publish, or nil if there was no record. Readers share
	// it, so it is replaced and never modified.
	value       []byte
	inFile      bool // the state file has a record of key
	dirty       bool // differs from the state file
	unpublished bool // current is newer than value, and the record is in writeBuffer.changedRecords
}

// newWriteBuffer returns an empty buffer for s, the current state file.
func (f *FSM) newWriteBuffer(s *stateFile) (*writeBuffer, error) {
	tx, err := s.store.begin()
	if err != nil {
		return nil, err
	}

	return &writeBuffer{
		maxEntryVersion: f.maxEntryVersion,
		limits:          f.limits,
		store:           s.store,
		counts:          &s.counts,
		view:            f.applied,
		sessionReader:   sessionReader{file: tx, buffered: f.applied.rows},
		sessionIndex:    s.sessions,
		loaded:          map[string]*bufferedRecord{},
		meta:            f.applied.latest(),
	}, nil
}

// rowsPerRecord is about how many rows of the sessions bucket cost as much to flush as one record. They
// are small and adjacent.
const rowsPerRecord = 8

// full reports whether the buffer has to be flushed.
func (b *writeBuffer) full() bool {
	trimmed := len(b.indexes[lifecycle].removed) + len(b.indexes[renewals].removed)
	added := len(b.indexes[lifecycle].added) + len(b.indexes[renewals].added)
	rows := b.buffered.Len() / rowsPerRecord
	largest := max(len(b.loaded), rows, added, trimmed)
	return largest >= b.limits.BufferRecords || b.bytes >= b.limits.BufferBytes
}

// record returns the current record of key, or nil. The rules read the state through it: see [priorState].
func (b *writeBuffer) record(key string) (*stored, error) {
	r, err := b.load(key)
	if err != nil {
		return nil, err
	}
	return r.current, nil
}

// set replaces a loaded record by s, or removes it if s is nil.
func (b *writeBuffer) set(r *bufferedRecord, s *stored) {
	r.current = s
	r.dirty = true
	if !r.unpublished {
		r.unpublished = true
		b.changedRecords = append(b.changedRecords, r)
	}
}

// load returns the buffered record of key. The first call for a key reads it from the state file.
func (b *writeBuffer) load(key string) (*bufferedRecord, error) {
	if r, ok := b.loaded[key]; ok {
		return r, nil
	}
	value, err := b.file.get(recordsBucket, key)
	if err != nil {
		return nil, err
	}

	r := &bufferedRecord{key: key, value: slices.Clone(value), inFile: value != nil}
	if r.value != nil {
		r.current, err = decodeRecord(key, string(r.value))
		if err != nil {
			return nil, err
		}
	}

	b.bytes += len(key) + 2*len(r.value) // the value is held both encoded and decoded
	b.loaded[key] = r
	return r, nil
}

// nextMeta returns the meta with which the entry at index and term is applied.
func (b *writeBuffer) nextMeta(index, term uint64) (meta, error) {
	m := b.meta
	if index <= m.index || term < m.term {
		return meta{}, &InvariantError{Problem: fmt.Sprintf("entry %d of term %d would follow entry %d of term %d",
			index, term, m.index, m.term)}
	}
	m.index = index
	m.term = term
	return m, nil
}

// apply applies one log entry, publishes it, and returns its response and its events. After an error
// the buffer is unchanged, unless b.failed is set.
func (b *writeBuffer) apply(log *raft.Log) (response any, events eventlog.AppliedEntry, err error) {
	e, err := b.effectsOf(log)
	// A corrupt page ends a scan early without failing it, so check the transaction's error too.
	err = cmp.Or(b.file.err, err)
	if err != nil {
		return nil, events, err
	}
	events, err = b.applyEffects(e, len(log.Data))
	if err != nil {
		b.failed = true
		return nil, events, err
	}
	return e.response, events, nil
}

// effectsOf decodes an entry, and runs the rules on it.
func (b *writeBuffer) effectsOf(log *raft.Log) (effects, error) {
	m, err := b.nextMeta(log.Index, log.Term)
	if err != nil {
		return effects{meta: m}, err
	}
	if log.Type != raft.LogCommand { // raft's own entries only advance the index and the term
		return effects{meta: m}, nil
	}
	e, err := decodeEntry(log.Data, b.maxEntryVersion, b.mutations)
	if err != nil {
		return effects{}, err
	}
	b.mutations = e.mutations
	return applyEntry(b, m, e)
}

// applyEffects stores and publishes the effects of an entry of size bytes. It returns them in the form for the
// event log, which notifies watchers. It fails only if the state file does.
func (b *writeBuffer) applyEffects(e effects, size int) (eventlog.AppliedEntry, error) {
	entry := eventEntry(e, size)
	b.meta = e.meta
	b.bytes += size
	for i, c := range e.changes {
		entry.Changes[i] = c.event()
		r, err := b.load(c.key())
		if err != nil {
			return entry, err
		}
		b.counts.update(c)
		// The event's strings can point into the previous value, and keep it in memory.
		entry.Bytes += len(r.value)
		b.set(r, c.after)
		b.indexAttachment(c)
	}

	for _, r := range e.detached {
		b.meta.sum.add(valueHash(r.key, r.value))
		b.changedRows = append(b.changedRows, r)
		b.bytes += len(r.value)
	}

	for _, s := range e.sessions {
		if err := b.setSession(s); err != nil {
			return entry, err
		}
	}

	for bucket := range b.indexes {
		if err := b.indexOperations(bucket, e.changes); err != nil {
			return entry, err
		}
	}
	b.publish()
	return entry, nil
}

// publish encodes the records that were set and adds them to meta's sum. It then makes them visible,
// atomically with meta and the changed rows.
func (b *writeBuffer) publish() {
	for _, r := range b.changedRecords {
		b.meta.sum.subtract(valueHash(r.key, r.value))
		b.bytes -= len(r.value)
		r.unpublished = false
		if r.current == nil { // retired
			r.value = nil
			continue
		}
		b.scratch = appendRecord(b.scratch[:0], r.current)
		r.value = slices.Clone(b.scratch)
		b.bytes += len(r.value)
		b.meta.sum.add(valueHash(r.key, r.value))
	}

	b.view.publish(b.meta, b.changedRecords, b.changedRows)
	b.changedRecords = b.changedRecords[:0]
	b.changedRows = b.changedRows[:0]
}

// commit ends the read transaction and writes all changes.
func (b *writeBuffer) commit() error {
	b.file.close()
	records := make([]keyValue, 0, len(b.loaded))
	for _, r := range b.loaded {
		if r.dirty {
			records = append(records, keyValue{[]byte(r.key), r.value})
		}
	}

	slices.SortFunc(records, func(a, b keyValue) int { return bytes.Compare(a.key, b.key) })
	batch := storeBatch{recordsBucket: records}
	for r := range b.buffered.Scan {
		batch[sessionsBucket] = append(batch[sessionsBucket], keyValue{[]byte(r.key), r.value})
	}

	for bucket, index := range b.indexes {
		batch[bucket] = slices.Concat(index.removed, index.added)
	}
	if err := b.store.write(batch, randomFill); err != nil {
		return fmt.Errorf("committing up to log index %d: %w", b.meta.index, err)
	}
	return nil
}

// rollback ends the transaction without writing. After a commit it does nothing.
func (b *writeBuffer) rollback() { b.file.close() }
