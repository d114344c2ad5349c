package fsm

import (
	"bytes"
	"cmp"
	"encoding/binary"
	"fmt"
	"slices"
	"unsafe"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/state/eventlog"
	"github.com/leasenode/leasenode/lease"
)

// writeBuffer collects the changes of several [FSM.ApplyBatch] calls and commits them in one
// transaction, because a transaction costs far more than a record. Each record is written once, in
// key order. Invariant: it contains only whole log entries.
//
// Each entry passes through three steps. effectsOf runs the rules, which read the state through the buffer
// and change nothing. applyEffects stores their result in the buffer, and publish makes it visible to
// readers. Whenever a record, a session or a detachment changes, its old hash is subtracted from the sum in
// the meta and its new one is added: see digest.go.
//
// The buffer holds three kinds of data:
//
//   - Records, by key.
//   - Rows of the sessions bucket: one for each session, attached lease and detachment (session.go). A row with
//     a nil value is a deletion.
//   - The two indexes that make up the history of all keys: renewals, and lifecycle for all other operations.
//     Each maps a log index to a list of references to that entry's operations.
type writeBuffer struct {
	// sessionReader provides two fields. file is a read transaction of the state file, which lacks the changes of
	// this buffer. buffered has the session rows that this buffer has published.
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
	// changed and changedRows were set since the last call of publish.
	changedRows []row
	changed     []*bufferedRecord
	meta        meta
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
	unpublished bool // current is newer than value, and the record is in writeBuffer.changed
}

// indexBuffer has the changes to an index of operations.
type indexBuffer struct {
	added, removed []keyValue
	// oldest is at the first entry of the state file that is not removed; nil until it is needed.
	oldest *cursor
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

// record implements [priorState].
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
		b.changed = append(b.changed, r)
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
// the buffer is unchanged, unless it has failed.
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

// indexAttachment updates the rows that list the leases of each session, if c moves a lease. ID 0 is no
// session.
func (b *writeBuffer) indexAttachment(c change) {
	from := c.before.session()
	to := c.after.session()
	if from != to && from != 0 {
		b.changedRows = append(b.changedRows, deletedRow(rowKey(rowAttachment, from, c.key())))
	}
	if from != to && to != 0 {
		b.changedRows = append(b.changedRows, row{rowKey(rowAttachment, to, c.key()), []byte{}})
	}
}

// deletedRow returns the change that deletes the row with that key.
func deletedRow(key string) row { return row{key: key} }

// setSession stores s. An expired session becomes a tombstone, or is removed if no record or detachment names
// it. setSession reads the published version of s, so it must be called at most once for each session and
// entry.
func (b *writeBuffer) setSession(s session) error {
	old, err := b.find(s.ID)
	if err != nil {
		return err
	}

	next := row{key: rowKey(rowLive, s.ID, "")}
	live := !s.expiredAt(b.meta.now)
	if !live {
		next.key = rowKey(rowTombstone, s.ID, "")
	}
	// Remove the previous version, and the detachments that s has discarded ("trimmed") since.
	if old.value != nil {
		before, err := decodeSession(old)
		if err != nil {
			return err
		}
		if err := b.deleteDetachments(before, s.trimmed); err != nil {
			return err
		}
		b.sessionIndex.remove(before)
		b.meta.sum.subtract(valueHash(old.key, old.value))
		if old.key != next.key { // the session has just expired
			b.changedRows = append(b.changedRows, deletedRow(old.key))
		}
	}

	// Add the new version. If there is none, next.value stays nil, which deletes the row and has a hash of
	// zero.
	if live || s.referenced() {
		rowKind := next.key[0]
		b.sessionIndex.add(rowKind, s)
		b.scratch = appendSession(b.scratch[:0], s)
		next.value = slices.Clone(b.scratch)
	}

	b.meta.sum.add(valueHash(next.key, next.value))
	b.changedRows = append(b.changedRows, next)
	b.bytes += len(next.value)
	return nil
}

// deleteDetachments deletes the remaining rows of the detachments of s, up to number last.
func (b *writeBuffer) deleteDetachments(s session, last uint64) error {
	deleted := s.trimmed
	for r := range b.detachments(s.ID, detachmentRange{after: s.trimmed, last: last}) {
		b.meta.sum.subtract(valueHash(r.key, r.value))
		b.changedRows = append(b.changedRows, deletedRow(r.key))
		deleted++
	}
	if b.file.err == nil && deleted != last {
		return &CorruptStateError{
			Where:   fmt.Sprintf("session %d", s.ID),
			Problem: fmt.Sprintf("detachment %d is missing", deleted+1),
		}
	}
	return b.file.err
}

// eventEntry returns e for the event log, with an estimate of its memory. The caller fills in the Changes.
func eventEntry(e effects, size int) eventlog.AppliedEntry {
	const changeBytes = int(unsafe.Sizeof(eventlog.RecordChange{}) + 2*unsafe.Sizeof(lease.Record{})) // before and after
	const sessionIDBytes = 8
	entry := eventlog.AppliedEntry{
		Index:           e.meta.index,
		Now:             e.meta.now,
		Wall:            e.wall,
		ExpiredSessions: e.expired,
		Bytes:           size + len(e.changes)*changeBytes + sessionIDBytes*len(e.expired),
	}
	if len(e.changes) > 0 {
		entry.Changes = make([]eventlog.RecordChange, len(e.changes))
	}
	return entry
}

// event returns c for the event log. For a retire, Before and After are both the deleted record.
func (c change) event() eventlog.RecordChange {
	// The records are copied, because a pointer into a [stored] would keep its whole history in memory.
	e := eventlog.RecordChange{Op: c.op, InSession: c.inSession}
	if c.before != nil {
		e.Before = new(c.before.record)
	}
	if c.after == nil {
		e.After = e.Before
		e.By = c.retired.by
		return e
	}

	e.After = new(c.after.record)
	if c.op == lease.OpRenew {
		e.After.Attributes = nil
	} else {
		e.By = c.after.history[len(c.after.history)-1].by
	}
	return e
}

// indexOperations adds the operations of an entry to the index in that bucket. If the index then exceeds the
// setting HistoryOperations, its oldest entries are removed. The new entry stays even if it alone is too large.
func (b *writeBuffer) indexOperations(bucket int, changes []change) error {
	references := b.references[:0]
	for _, c := range changes {
		if c.op != lease.OpDetach && indexFor(c.op) == bucket {
			references = append(references, reference{ordinal: c.position.Ordinal, key: c.key(), retired: c.retired})
		}
	}

	b.references = references
	if len(references) == 0 {
		return nil
	}

	index := &b.indexes[bucket]
	b.scratch = appendReferences(b.scratch[:0], references)
	index.added = append(index.added, keyValue{indexKey(b.meta.index), slices.Clone(b.scratch)})
	added := uint64(len(references))
	b.meta.operationCounts[bucket] += added
	return b.trimIndex(bucket, max(b.meta.settings.HistoryOperations, added))
}

// indexFor returns the index that holds operations of that kind.
func indexFor(op lease.Op) int {
	if op == lease.OpRenew {
		return renewals
	}
	return lifecycle
}

// trimIndex removes the oldest entries of an index while it has more than limit operations. One call removes
// at most [Limits].TrimEntries.
func (b *writeBuffer) trimIndex(bucket int, limit uint64) error {
	total := &b.meta.operationCounts[bucket]
	for range b.limits.TrimEntries {
		if *total <= limit {
			break
		}
		key, value, err := b.removeOldest(bucket)
		if err != nil {
			return err
		}

		// The value begins with the number of its operations.
		r := &reader{in: string(value[:min(len(value), binary.MaxVarintLen64)])}
		removed := r.uvarint()
		*total -= min(*total, removed)
		if r.err != nil {
			return corruptIndex(key, r.err)
		}
	}
	return nil
}

// removeOldest removes and returns the first entry of an index. That is in the state file or, once all entries
// there have been removed, among those that this buffer has added.
func (b *writeBuffer) removeOldest(bucket int) (key, value []byte, err error) {
	index := &b.indexes[bucket]
	if index.oldest == nil {
		index.oldest = b.file.seek(bucket, nil)
	}
	key, value = index.oldest.next()
	if key != nil {
		index.removed = append(index.removed, keyValue{key: slices.Clone(key)})
	} else if len(index.added) > 0 {
		key = index.added[0].key
		value = index.added[0].value
		index.added = index.added[1:]
	}
	return key, value, b.file.err
}

// publish encodes the records that were set and adds them to meta's sum. It then makes them visible,
// atomically with meta and the changed rows.
func (b *writeBuffer) publish() {
	for _, r := range b.changed {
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

	b.view.publish(b.meta, b.changed, b.changedRows)
	b.changed = b.changed[:0]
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
