package storage

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"sync"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// journal is the [Backend]. A transaction of bbolt takes two syncs and rewrites several pages. So a write goes to the
// file raft.journal instead, with one sync, and stays in memory until a "move" has stored many of them in raft.db.
//
// raft.db has a [checkpoint], which says up to which record it has the journal. The log is raft.db followed by the later
// records. Three rules keep every acknowledged write:
//
//  1. A record is synced before it is acknowledged, and before the next one is written.
//  2. A move stores its entries and its checkpoint in one transaction.
//  3. A block is reused only when the move of its record is durable.
//
// Records only append. A deletion goes directly to raft.db, after a move, and so does a very large append.
type journal struct {
	store  entryStore
	file   journalFile
	blocks int
	// moveDue is signaled when the unmoved records fill a quarter of the file. The rest is for the writes meanwhile.
	moveDue chan struct{}

	// writing is held during Write and Close, and guards the next four fields. The order is writing, moving, mu.
	writing sync.Mutex
	highest uint64 // of all numbers in the file
	next    int    // the block at which the next record begins
	buffer  []byte
	closed  bool

	moving sync.Mutex // held while store is written

	mu      sync.Mutex // never held during I/O
	unmoved unmoved
	failure error // of the first write that has failed; nothing is written after it
}

// unmoved is what the journal adds to raft.db.
type unmoved struct {
	entries  []Entry // with consecutive indexes
	metadata []byte  // of the latest write, even if raft.db has that
	newest   uint64  // the number of the latest record, even if it is moved
	blocks   int     // the size of the records
}

// entryStore is raft.db. Its methods are those of a [Backend].
type entryStore interface {
	Write(c LogChange) error
	Read(index uint64) ([]byte, error)
	Close() error
}

// journalFile is raft.journal.
type journalFile interface {
	io.WriterAt
	io.Closer
	// Sync makes the content durable.
	Sync() error
}

var errInterrupted = errors.New("an earlier write has not returned")

// Write implements [Backend].
func (j *journal) Write(c LogChange) error {
	j.writing.Lock()
	defer j.writing.Unlock()
	if c.Delete != (Range{}) || recordBlocks(c) > uint64(j.blocks/4) {
		return j.writeThrough(c)
	}

	blocks := int(recordBlocks(c))
	if isFull := j.state().blocks+blocks > j.blocks; isFull {
		if err := j.Move(); err != nil {
			return err
		}
	}
	if err := j.attempt(func() error { return j.writeRecord(c) }); err != nil {
		return err
	}
	j.highest++
	j.next = (j.next + blocks) % j.blocks

	j.mu.Lock()
	defer j.mu.Unlock()
	u := &j.unmoved
	*u = unmoved{entries: append(u.entries, c.Put...), metadata: c.Metadata, newest: j.highest, blocks: u.blocks + blocks}
	if u.blocks >= j.blocks/4 {
		wakeup.Signal(j.moveDue)
	}
	return nil
}

// writeRecord writes and syncs the next record.
func (j *journal) writeRecord(c LogChange) error {
	at := recordPlace{number: j.highest + 1, previous: j.state().newest, block: j.next, ringBlocks: j.blocks}
	j.buffer = encodeRecord(j.buffer, c, at)
	err := j.writeBlocks(j.buffer, j.next)
	if err == nil {
		err = j.file.Sync()
	}
	if err != nil {
		return fmt.Errorf("write %d entries to the journal: %w", len(c.Put), err)
	}
	return nil
}

// writeBlocks writes b from the block start on, around the end of the file if necessary.
func (j *journal) writeBlocks(b []byte, start int) error {
	for ; len(b) > 0; start = 0 {
		fits := min(len(b), (j.blocks-start)*blockBytes)
		if _, err := j.file.WriteAt(b[:fits], int64(start)*blockBytes); err != nil {
			return err
		}
		b = b[fits:]
	}
	return nil
}

// writeThrough applies c to raft.db. Its checkpoint covers all records, so that none can undo c at the next start.
func (j *journal) writeThrough(c LogChange) error {
	j.moving.Lock()
	defer j.moving.Unlock()
	if u := j.state(); len(u.entries) > 0 { // c may delete some of them
		if err := j.moveLocked(u); err != nil {
			return err
		}
	}
	metadata := c.Metadata
	c.Metadata = checkpoint{moved: j.state().newest, blocks: j.blocks}.before(metadata)
	if err := j.attempt(func() error { return j.store.Write(c) }); err != nil {
		return err
	}

	j.mu.Lock()
	defer j.mu.Unlock()
	j.unmoved.metadata = metadata
	j.unmoved.blocks = 0
	return nil
}

// Move implements [Backend].
func (j *journal) Move() error {
	j.moving.Lock()
	defer j.moving.Unlock()
	// Writes keep signaling moveDue during a move, and few may have followed it.
	if u := j.state(); u.blocks >= j.blocks/4 {
		return j.moveLocked(u)
	}
	return nil
}

// moveLocked stores u in raft.db, and frees its blocks. Later records may be written meanwhile.
func (j *journal) moveLocked(u unmoved) error {
	c := LogChange{Metadata: checkpoint{moved: u.newest, blocks: j.blocks}.before(u.metadata), Put: u.entries}
	if err := j.attempt(func() error { return j.store.Write(c) }); err != nil {
		return err
	}

	j.mu.Lock()
	defer j.mu.Unlock()
	j.unmoved.entries = slices.Clone(j.unmoved.entries[len(u.entries):])
	j.unmoved.blocks -= u.blocks
	return nil
}

func (j *journal) state() unmoved {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.unmoved
}

// attempt calls write, unless an earlier write has failed or panicked. What that has left on the disk is unknown.
func (j *journal) attempt(write func() error) (err error) {
	if err := j.failed(); err != nil {
		return err
	}
	err = errInterrupted // remains after a panic
	defer func() { j.fail(err) }()
	return write()
}

func (j *journal) failed() error {
	j.mu.Lock()
	defer j.mu.Unlock()
	return j.failure
}

func (j *journal) fail(err error) {
	j.mu.Lock()
	defer j.mu.Unlock()
	if j.failure == nil {
		j.failure = err
	}
}

// Read implements [Backend]. An entry leaves memory only when raft.db has it, so this order finds it.
func (j *journal) Read(index uint64) ([]byte, error) {
	if entries := j.state().entries; len(entries) > 0 && index-entries[0].Index < uint64(len(entries)) {
		return slices.Clone(entries[index-entries[0].Index].Value), nil
	}
	return j.store.Read(index)
}

// Close implements [Backend]. Unless a write has failed, it leaves the whole log in raft.db, without a checkpoint.
func (j *journal) Close() (err error) {
	j.writing.Lock()
	defer j.writing.Unlock()
	j.moving.Lock()
	defer j.moving.Unlock()
	if j.closed {
		return nil
	}
	j.closed = true
	if u := j.state(); j.failed() == nil {
		err = j.attempt(func() error { return j.store.Write(LogChange{Metadata: u.metadata, Put: u.entries}) })
	}
	if err != nil {
		err = fmt.Errorf("the log is intact, but its end remains in %s: %w", JournalFile, err)
	}
	j.fail(ErrClosed)
	return errors.Join(err, j.file.Close(), j.store.Close())
}
