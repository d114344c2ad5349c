package storage

import (
	"errors"
	"fmt"
	"io/fs"
	"path/filepath"
	"sync"

	"github.com/leasenode/leasenode/internal/consensus/storage/wal"
)

// WALDir is the name of the [LogWAL] store in a data directory.
const WALDir = "wal"

// walBackend is the [Backend] on package wal, which appends opaque records to a series of files, its
// "segments".
//
// Each [LogChange] is one record, even if it only deletes entries. At startup, all records are replayed into a
// [walIndex], which says where each entry of the log is stored. A segment is deleted once the index no longer
// points into it.
type walBackend struct {
	dir *wal.Dir
	log *wal.Log

	// calls is read-locked by each call, and locked by Close.
	calls  sync.RWMutex
	closed bool
	// record is the buffer in which changes are encoded.
	record []byte

	mu    sync.RWMutex // guards index
	index *walIndex
}

// maxReusedBuffer limits the buffer that is reused for the next change.
const maxReusedBuffer = 1 << 20

// openWAL verifies and opens the log in the directory at path.
func openWAL(path string) (*opened, error) {
	dir, err := wal.OpenDir(path)
	if err != nil {
		return nil, walOpenError(path, err)
	}

	index := &walIndex{}
	view, err := wal.Scan(dir, index.visit)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("read %s: %w", path, err), dir.Close())
	}

	scanned, err := scanResultOf(path, view, index)
	if err != nil {
		return nil, errors.Join(err, view.Close(), dir.Close())
	}

	log, err := wal.Open(view)
	if err != nil {
		return nil, errors.Join(fmt.Errorf("open %s: %w", path, err), dir.Close())
	}

	b := &walBackend{dir: dir, log: log, index: index}
	log.TruncateBefore(index.oldestNeededSegment())
	return &opened{
		backend:     b,
		path:        path,
		scan:        scanned,
		preallocate: b.preallocate,
		bytes:       log.Bytes,
		checkFiles:  func() error { return dir.CheckFiles(checkLinked) },
	}, nil
}

func walOpenError(path string, err error) error {
	if errors.Is(err, wal.ErrInUse) {
		return &inUseError{path}
	}
	return fmt.Errorf("open %s: %w", path, err)
}

// buildWAL creates the directory with an empty log.
func buildWAL(path string) error {
	dir, err := wal.CreateDir(path)
	if err != nil {
		return err
	}
	record, _ := encodeChange(nil, LogChange{Metadata: (&metadata{}).encode()})
	return wal.Create(dir, record)
}

// scanWAL verifies the log directory at path without modifying it. No other process may have it
// open.
func scanWAL(path string) (*scanResult, error) {
	dir, err := wal.OpenDirReadOnly(path)
	if err != nil {
		return &scanResult{}, walOpenError(path, err)
	}
	index := &walIndex{}
	view, err := wal.Scan(dir, index.visit)
	if err != nil {
		return &scanResult{}, errors.Join(fmt.Errorf("read %s: %w", path, err), dir.Close())
	}
	scanned, err := scanResultOf(path, view, index)
	return scanned, errors.Join(err, view.Close(), dir.Close())
}

// scanResultOf verifies the raft entries in a log whose records [wal.Scan] has replayed into index.
//
// That scan continues after a corrupt record. If it has still reached the newest record, we know which entries
// the log should have, so the error can name the first one that is lost. Otherwise the result has no metadata
// record, and the error names only the place in the file.
func scanResultOf(path string, view *wal.ScannedLog, index *walIndex) (*scanResult, error) {
	scanned := &scanResult{path: path}
	var corruption *CorruptError
	if found := view.Corruption; found != nil {
		corruption = &CorruptError{File: filepath.Join(path, found.Name), Location: "directory entry", Problem: found.Problem}
		if found.Offset >= 0 { // a negative offset stands for the whole file
			corruption.Location = fmt.Sprintf("offset %d", found.Offset)
		}
		if !view.Newest {
			return scanned, corruption
		}
	}

	if err := scanned.begin(index.metadata); err != nil {
		return scanned, err
	}
	for i := index.metadata.first; i > 0 && i <= index.metadata.last; i++ { // first is 0 if the log is empty
		entry, ok := index.find(i)
		if !ok {
			return scanned, missingEntryError(scanned, i, corruption)
		}
		value, err := view.Read(entry.at, int(entry.length))
		if err != nil {
			return scanned, fmt.Errorf("read entry %d in %s: %w", i, path, err)
		}
		if err := scanned.addEntry(i, value); err != nil {
			return scanned, err
		}
	}

	if corruption != nil {
		return scanned, corruption
	}
	return scanned, scanned.finish()
}

// missingEntryError returns the error for a missing entry, with the location of the corruption if there is any.
func missingEntryError(scanned *scanResult, index uint64, corruption *CorruptError) error {
	c := corruptEntry(
		scanned.path,
		index,
		fmt.Sprintf("entry is missing; the log spans %d to %d", scanned.metadata.first, scanned.metadata.last),
	)
	if corruption != nil {
		c.File = corruption.File
		c.Problem = fmt.Sprintf("%s (%s)", corruption.Problem, corruption.Location)
	}
	return c
}

// Write writes c as one record, with one pwrite and one fdatasync.
func (b *walBackend) Write(c LogChange) error {
	b.calls.RLock()
	defer b.calls.RUnlock()
	if b.closed {
		return ErrClosed
	}

	record, entryOffsets := encodeChange(b.record[:0], c)
	b.record = record
	if cap(record) > maxReusedBuffer {
		b.record = nil
	}

	at, err := b.log.Append(record)
	if err != nil {
		return err
	}

	b.mu.Lock()
	b.index.apply(c, at, entryOffsets)
	oldestNeeded := b.index.oldestNeededSegment()
	b.mu.Unlock()
	b.log.TruncateBefore(oldestNeeded)
	return nil
}

// preallocate allocates the disk space for c.
func (b *walBackend) preallocate(c LogChange) error {
	b.calls.RLock()
	defer b.calls.RUnlock()
	if b.closed {
		return ErrClosed
	}
	return b.log.Preallocate(sizeOfChange(c))
}

func (b *walBackend) Read(index uint64) ([]byte, error) {
	b.calls.RLock()
	defer b.calls.RUnlock()
	if b.closed {
		return nil, ErrClosed
	}

	b.mu.RLock()
	entry, ok := b.index.find(index)
	b.mu.RUnlock()
	if !ok {
		return nil, nil
	}

	value, err := b.log.Read(entry.at, int(entry.length))
	if errors.Is(err, fs.ErrNotExist) {
		return nil, nil // it was deleted meanwhile
	}
	return value, err
}

func (b *walBackend) Close() error {
	b.calls.Lock()
	defer b.calls.Unlock()
	if b.closed {
		return nil
	}
	b.closed = true
	return errors.Join(b.log.Close(), b.dir.Close())
}
