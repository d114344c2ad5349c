package fsm

import (
	"cmp"
	"fmt"
	"slices"

	"github.com/hashicorp/raft"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/eventlog"
)

// A log entry takes three steps to reach the state file:
//
//	effectsOf     runs the lease rules, and changes no state
//	applyEffects  puts the changes in the buffer, and "publishes" them: readers see them from then on
//	commit        writes the history of many entries to the file, and the rows that are due: see [delayedRows]
//
// An entry can change four things, each of which has its own field in the buffer:
//
//	meta      the cluster-wide state, such as the applied index and the clock
//	records   the lease of each key
//	sessions  the rows that describe sessions and their leases
//	history   past operations, in two buckets: one for renewals, and the "lifecycle" bucket for all others

// writeBuffer applies the entries of several [FSM.ApplyBatch] calls between two transactions, because a transaction
// costs far more than a record. Invariant: it contains only whole log entries.
type writeBuffer struct {
	maxEntryVersion uint64 // the highest supported version of entries
	limits          Limits
	store           *store
	file            *storeTx     // reads the state file, which lacks the changes of this buffer
	view            *appliedView // where applied entries become visible

	delayLimit int // the bytes of delayed rows that the commit leaves

	meta     meta
	records  recordBuffer
	sessions sessionBuffer
	history  [2]historyBuffer // by bucket
	// entryBytes is the size of the applied log entries. They stay in memory, because the strings of a record point
	// into the entry that set them.
	entryBytes int
	mutations  []protocol.Mutation // reused to decode each entry
	// failed is set after a partially applied entry or a failed commit. The buffer must not be
	// committed afterwards.
	failed bool
}

// newWriteBuffer returns an empty buffer for s, the current state file.
func (f *FSM) newWriteBuffer(s *stateFile) (*writeBuffer, error) {
	tx, err := s.store.begin()
	if err != nil {
		return nil, err
	}

	state := &overlay{file: tx, delayed: f.applied.delayed.rows}
	return &writeBuffer{
		maxEntryVersion: f.maxEntryVersion,
		limits:          f.limits,
		store:           s.store,
		file:            tx,
		view:            f.applied,
		records:         recordBuffer{state: state, counts: &s.counts, loaded: map[string]*bufferedRecord{}},
		sessions:        sessionBuffer{sessionReader: sessionReader{state}, sessionIndex: s.sessions},
		delayLimit:      f.limits.delayLimit(s.store.latest.Load().size),
		history: [2]historyBuffer{
			{file: tx, bucket: lifecycleBucket, maxTrim: f.limits.TrimEntries},
			{file: tx, bucket: renewalsBucket, maxTrim: f.limits.TrimEntries},
		},
		meta: f.applied.latest(),
	}, nil
}

// These are about how many bytes of delayed rows, and how many deletions from sessions, cost as much to flush as one
// record, because they are adjacent. The other urgent rows are records, and count as such too.
const bytesPerRecord, rowsPerRecord = 256, 8

// full reports whether the buffer has to be flushed, because it has too many changes of one kind, or takes too much
// memory. Changes to the history are of two kinds: added operations, and old ones that were deleted ("trimmed").
func (b *writeBuffer) full() bool {
	trimmed := len(b.history[lifecycleBucket].removed) + len(b.history[renewalsBucket].removed)
	added := len(b.history[lifecycleBucket].added) + len(b.history[renewalsBucket].added)
	due := (b.view.delayed.bytes - b.delayLimit) / bytesPerRecord
	largest := max(len(b.records.loaded), due, b.view.delayed.urgentRows()/rowsPerRecord, added, trimmed)
	memory := b.entryBytes + b.records.bytes
	return largest >= b.limits.BufferRecords || memory >= b.limits.BufferBytes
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
	decoded, err := decodeEntry(log.Data, b.maxEntryVersion, b.mutations)
	if err != nil {
		return effects{}, err
	}
	b.mutations = decoded.mutations
	return applyEntry(priorState{records: &b.records, sessions: &b.sessions}, m, decoded)
}

// applyEffects stores and publishes the effects of an entry of size bytes. It returns them in the form for the
// event log, which notifies watchers. It fails only if the state file does.
func (b *writeBuffer) applyEffects(e effects, size int) (eventlog.AppliedEntry, error) {
	events := eventEntry(e, size)
	b.meta = e.meta
	b.entryBytes += size
	for i, c := range e.changes {
		events.Changes[i] = c.event()
		replacedBytes, err := b.records.apply(c)
		if err != nil {
			return events, err
		}
		events.Bytes += replacedBytes // the event can keep the strings of the replaced record in memory
		b.sessions.moveAttachment(c)  // updates the rows if the lease has joined or left a session
	}

	if err := b.sessions.apply(e.sessions, &b.meta); err != nil {
		return events, err
	}
	for bucket := range b.history {
		if err := b.history[bucket].apply(e.changes, &b.meta); err != nil {
			return events, err
		}
	}

	// Publish the records and rows that this entry has changed. b.meta.sum, the hash of the state, is updated too.
	records := b.records.finishEntry(&b.meta.sum)
	rows := b.sessions.finishEntry()
	b.view.publish(b.meta, records, rows)
	return events, nil
}

// commit ends the read transaction and writes the history and the delayed rows that are due.
func (b *writeBuffer) commit() error {
	b.file.close()
	batch := storeBatch{
		lifecycleBucket: b.history[lifecycleBucket].writes(),
		renewalsBucket:  b.history[renewalsBucket].writes(),
	}
	due := b.view.delayed.sweep(b.delayLimit)
	for bucket, rows := range due {
		batch[bucket] = slices.Grow(batch[bucket], len(rows))
		for _, r := range rows {
			batch[bucket] = append(batch[bucket], keyValue{[]byte(r.key), r.value})
		}
	}
	if err := b.store.write(batch, randomFill); err != nil {
		return fmt.Errorf("committing up to log index %d: %w", b.meta.index, err)
	}
	b.view.committed(due)
	return nil
}

// rollback ends the transaction without writing. After a commit it does nothing.
func (b *writeBuffer) rollback() { b.file.close() }
