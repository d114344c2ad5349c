package fsm

import (
	"bytes"
	"io"
	"strings"

	"go.etcd.io/bbolt"

	"github.com/leasenode/leasenode/internal/protocol"
	"github.com/leasenode/leasenode/internal/state/query"
	"github.com/leasenode/leasenode/lease"
)

// Reencode decodes a log entry and encodes it again.
func Reencode(data []byte) ([]byte, error) {
	e, err := decodeEntry(data, EntryVersion, nil)
	if err != nil {
		return nil, err
	}
	switch e.kind {
	case kindOpening:
		return withVersionOf(EncodeOpening(e.opening), data), nil
	case kindSettings:
		return withVersionOf(EncodeChanges(e.settings), data), nil
	case kindRestore:
		return withVersionOf(EncodeRestore(e.stamp, EncodeRestoreStep(e.restore)), data), nil
	}
	bodies := make([][]byte, len(e.mutations))
	for i, m := range e.mutations {
		bodies[i] = EncodeMutation(m)
	}
	return withVersionOf(EncodeBatch(e.stamp, bodies), data), nil
}

// withVersionOf gives entry the format version of original, which is its first byte.
func withVersionOf(entry, original []byte) []byte {
	SetEntryVersion(entry, uint64(original[0]))
	return entry
}

// DecodeOpening returns the opening in an entry.
func DecodeOpening(data []byte) (Opening, error) {
	e, err := decodeEntry(data, EntryVersion, nil)
	return e.opening, err
}

// DecodeBatch returns the batch in an entry.
func DecodeBatch(data []byte) (Stamp, []protocol.Mutation, error) {
	e, err := decodeEntry(data, EntryVersion, nil)
	return e.stamp, e.mutations, err
}

// ReencodeRecord decodes a stored record and encodes it again.
func ReencodeRecord(key, value string) ([]byte, error) {
	s, err := decodeRecord(key, value)
	if err != nil {
		return nil, err
	}
	return appendRecord(nil, s), nil
}

// StoredValue returns the value of key's record.
func (f *FSM) StoredValue(key string) (value []byte, err error) {
	err = f.read(func(tx *readTx) error {
		value, err = tx.value(recordsBucket, key)
		return err
	})
	return value, err
}

// BreakStateFile makes all later writes to the state file fail.
func (f *FSM) BreakStateFile() error {
	if err := f.changeState(f.flushLocked); err != nil {
		return err
	}
	return f.file.store.db.Close()
}

// BreakCommit makes the next flush of the write buffer fail, by adding a key that is too long for bbolt.
func (f *FSM) BreakCommit() error {
	return f.changeState(func() error {
		b, err := f.openBuffer()
		if err == nil {
			key := strings.Repeat("k", bbolt.MaxKeySize+1)
			b.view.publish(b.meta, []*bufferedRecord{{key: key, value: []byte("v")}}, nil)
		}
		return err
	})
}

// Uncommitted returns how many records are not in the state file yet.
func (f *FSM) Uncommitted() int {
	f.applied.mu.RLock()
	defer f.applied.mu.RUnlock()
	return f.applied.delayed.rows[recordsBucket].Len()
}

// Plant inserts a record with one grant in its history, at the log index grantedAt. It bypasses the lease rules, but
// keeps the state's checksum and its count of keys correct.
func (f *FSM) Plant(record lease.Record, grantedAt uint64) error {
	if err := f.changeState(f.flushLocked); err != nil {
		return err
	}
	m := f.applied.latest()
	s := &stored{record: record}
	s.history = []operation{{
		op:       lease.OpAcquire,
		position: query.OpPosition{Index: grantedAt},
		epoch:    record.Epoch,
		owner:    record.Owner,
	}}
	value := appendRecord(nil, s)
	m.sum.add(valueHash(record.Key, value))
	m.keys++
	if err := f.Overwrite(Records, record.Key, value); err != nil {
		return err
	}
	f.applied.publish(m, nil, nil)
	return nil
}

// CheckSnapshot reads a snapshot without loading it.
func CheckSnapshot(r io.Reader) error {
	_, err := readSnapshot(r, EntryVersion, discard{})
	return err
}

// WriteOver replaces a record as Apply does. An empty key means no record.
func WriteOver(before, after lease.Record, op lease.Op) error {
	wrap := func(r lease.Record) *stored {
		if r.Key == "" {
			return nil
		}
		return &stored{record: r}
	}
	b := newBatchState(priorState{}, meta{}, entry{})
	return b.write(wrap(before), change{op: op, after: wrap(after)})
}

// Operations returns the number of operations in the global history, excluding renewals.
func (f *FSM) Operations() uint64 { return f.applied.latest().operationCounts[lifecycleBucket] }

// Buckets of the state file, for Overwrite.
const (
	Records   = recordsBucket
	Sessions  = sessionsBucket
	Lifecycle = lifecycleBucket
)

// Overwrite sets key in bucket to value. A nil value deletes it.
func (f *FSM) Overwrite(bucket int, key string, value []byte) error {
	if err := f.changeState(f.flushLocked); err != nil {
		return err
	}
	var batch storeBatch
	batch[bucket] = []keyValue{{[]byte(key), value}}
	return f.file.store.write(batch, randomFill)
}

// AlterRecord returns the value of a record after alter has changed it.
func AlterRecord(key string, value []byte, alter func(*lease.Record)) ([]byte, error) {
	s, err := decodeRecord(key, string(value))
	if err != nil {
		return nil, err
	}
	alter(&s.record)
	return appendRecord(nil, s), nil
}

// Extent is a range of bytes in the state file.
type Extent struct{ Offset, Size int }

// UsedPages returns the path of the state file and its pages in use, starting with bbolt's two meta
// pages. Unused bytes at the end of a page are left out.
func (f *FSM) UsedPages() (path string, pages []Extent, err error) {
	const metaBytes = 80
	s := f.file.store
	pages = []Extent{{0, metaBytes}, {s.pageSize, metaBytes}}
	reader := s.newReader()
	for _, r := range s.tracker.byID {
		if r == nil {
			continue
		}
		content, err := reader.read(r)
		if err != nil {
			return "", nil, err
		}
		pages = append(pages, Extent{int(r.id) * s.pageSize, len(bytes.TrimRight(content, "\x00"))})
	}
	return f.file.path, pages, nil
}

// Trimmed returns how many deletions from the index of operations the next flush has to make.
func (f *FSM) Trimmed() int {
	if f.buffer == nil {
		return 0
	}
	return len(f.buffer.history[lifecycleBucket].removed)
}

// Commits returns the number of transactions that have written the state file.
func (f *FSM) Commits() int { return f.file.store.latest.Load().txID }

// DelayedBytes returns the memory of the rows that are not in the state file yet.
func (f *FSM) DelayedBytes() int { return f.applied.delayed.bytes }

// Pages is a set of pages, each as it was written by one commit.
type Pages map[*pageRef]bool

// WrittenPages returns the pages that the state file consists of.
func (f *FSM) WrittenPages() Pages {
	pages := Pages{}
	for _, r := range f.file.store.tracker.byID {
		if r != nil {
			pages[r] = true
		}
	}
	return pages
}

// Without returns how many of the pages are not in earlier.
func (p Pages) Without(earlier Pages) (n int) {
	for r := range p {
		if !earlier[r] {
			n++
		}
	}
	return n
}

// DelayedDeletions returns how many records are deleted, but not in the state file.
func (f *FSM) DelayedDeletions() (n int) {
	for r := range f.applied.delayed.rows[recordsBucket].Scan {
		if !r.exists() {
			n++
		}
	}
	return n
}
