package storage

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

// JournalFile is the name of the journal in a data directory. After a crash, it has the end of the log.
const JournalFile = "raft.journal"

// defaultJournalBytes lets one move serve 256 small writes. Three times as many can follow while it runs.
const defaultJournalBytes = 4 << 20

func newJournal(store entryStore, file journalFile, blocks int) *journal {
	return &journal{store: store, file: file, blocks: blocks, moveDue: make(chan struct{}, 1)}
}

// resume continues after a crash. It moves nothing, so that it works on a full disk. metadata is the newest record.
func (j *journal) resume(tail journalTail, metadata []byte) error {
	j.highest, j.next = tail.highest, tail.end
	j.unmoved = unmoved{entries: tail.change.Put, metadata: metadata, newest: tail.newest, blocks: tail.blocks}
	// Left as it is, an invalid sector could outlast a torn write to its block, which then would not look free.
	for block, content := range tail.repairs {
		if err := j.writeBlocks(content, block); err != nil {
			return err
		}
	}
	// The last record may be only in the page cache, and the node is about to rely on it. If its sync has failed, Linux
	// takes those pages for clean, so another sync alone would not write them.
	start := (tail.end + j.blocks - len(tail.last)/blockBytes) % j.blocks
	if err := j.writeBlocks(tail.last, start); err != nil {
		return err
	}
	return j.file.Sync()
}

// begin starts to use the journal of a raft.db that is complete. The file's content is of no value, but it is kept if
// it is valid. It is written in full, so that no later write changes the file's metadata, and because valid content
// may be only in the page cache.
func (j *journal) begin(content ring, metadata []byte) error {
	_, highest, err := content.index(JournalFile, j.blocks)
	if err != nil {
		highest = 1 + rand.Uint64N(1<<62)
		content = blankRing(j.blocks, highest)
	}
	if err := j.writeBlocks(content, 0); err != nil {
		return err
	}
	if err := j.resume(journalTail{newest: highest, highest: highest}, metadata); err != nil {
		return err
	}
	// If the disk lost a single checkpoint, raft.db would look complete, and hide all the records that follow.
	if err := j.writeThrough(LogChange{Metadata: metadata}); err != nil {
		return err
	}
	return j.writeThrough(LogChange{Metadata: metadata})
}

// openJournal puts the journal in front of raft.db, which scan has verified.
func openJournal(cfg Config, store entryStore, scan *boltScan) (_ *journal, _ os.FileInfo, err error) {
	path := filepath.Join(cfg.Dir, JournalFile)
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	if err != nil {
		return nil, nil, err
	}
	defer func() {
		if err != nil {
			err = errors.Join(err, f.Close())
		}
	}()

	var j *journal
	if scan.checkpoint != nil {
		if blocks := len(scan.tail.repairs); blocks > 0 {
			cfg.Logger.Warn("repairing corrupt sectors that the log does not need; check the disk", "file", path, "blocks", blocks)
		}
		j = newJournal(store, dataFile{f}, scan.checkpoint.blocks)
		err = j.resume(scan.tail, scan.metadata.encode())
	} else {
		j = newJournal(store, dataFile{f}, cfg.JournalBytes/blockBytes)
		err = beginInFile(j, f, scan.metadata.encode())
	}
	if err != nil {
		return nil, nil, err
	}
	dropCache(f)
	info, err := f.Stat()
	return j, info, err
}

// beginInFile makes the name of j's file durable, and cuts the file to j's size, before it calls [journal.begin].
func beginInFile(j *journal, f *os.File, metadata []byte) error {
	content, err := readRingFile(f, j.blocks)
	if size := j.blocks * blockBytes; err == nil && len(content) > size {
		err = f.Truncate(int64(size))
	}
	if err == nil {
		err = atomicfile.SyncDir(filepath.Dir(f.Name()))
	}
	if err != nil {
		return err
	}
	return catchPanic(f.Name(), func() error { return j.begin(content, metadata) })
}

// readRingFile reads a journal of that size. If the file is larger, so is the result.
func readRingFile(f *os.File, blocks int) (ring, error) {
	content := make(ring, blocks*blockBytes+1)
	n, err := f.ReadAt(content, 0)
	if err != nil && !errors.Is(err, io.EOF) {
		return nil, fmt.Errorf("read the journal: %w", err)
	}
	return content[:n], nil
}

// scanJournal verifies the journal in dir without modifying it, and returns the records that follow a checkpoint.
func scanJournal(dir string, from checkpoint) (journalTail, error) {
	path := filepath.Join(dir, JournalFile)
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return journalTail{}, &CorruptError{File: path, Location: "directory entry", Problem: "file is missing"}
	}
	if err != nil {
		return journalTail{}, fmt.Errorf("open the journal: %w", err)
	}
	content, err := readRingFile(f, from.blocks)
	if err := errors.Join(err, f.Close()); err != nil {
		return journalTail{}, err
	}
	return readRing(path, content, from)
}

// dataFile is a file whose size and blocks do not change, so that a sync can skip its metadata.
type dataFile struct{ *os.File }

func (f dataFile) Sync() error { return syncData(f.File) }
