package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"

	"github.com/leasenode/leasenode/internal/base/atomicfile"
)

// unfinishedLog is the suffix of the name of a log that is being created.
const unfinishedLog = ".new"

// ensureLog creates an empty log at path if there is none. It does so under a temporary name, so an incomplete raft.db
// always indicates corruption.
func ensureLog(cfg Config, path string) error {
	unfinished := path + unfinishedLog
	if err := os.RemoveAll(unfinished); err != nil {
		return fmt.Errorf("remove an unfinished log: %w", err)
	}

	_, err := os.Stat(path)
	switch {
	case err == nil:
		return nil
	case !errors.Is(err, fs.ErrNotExist):
		return fmt.Errorf("find the log: %w", err)
	case cfg.Initialized: // the node had a log before, so it has lost data
		return &CorruptError{File: path, Location: "directory entry", Problem: "file is missing"}
	}

	err = buildBolt(unfinished)
	if err == nil {
		err = os.Rename(unfinished, path)
	}
	if err == nil {
		err = atomicfile.SyncDir(cfg.Dir)
	}
	if err != nil {
		return fmt.Errorf("create the log: %w", err)
	}
	return nil
}

// opened is a log that was verified and opened.
type opened struct {
	backend *boltBackend
	scan    *boltScan
	file    os.FileInfo
}

// openBolt verifies and opens the file.
//
// To detect lost writes, each of our writes includes a [seal]: the log's metadata, with the number of the bbolt
// transaction that wrote it. If the file is at transaction 12 but its seal says 10, the disk has lost a write.
//
// A difference of one is tolerated, because the library raft-boltdb makes a transaction without a seal when it opens
// the file or deletes entries. So two such transactions must never follow each other, even if a crash comes between:
//
//  1. ensureSealed writes a seal, unless the newest transaction already has one.
//  2. raft-boltdb opens the file, which adds one transaction without a seal.
//  3. sealAfterOpen writes a seal again.
func openBolt(path string) (*opened, error) {
	scan, err := scanBolt(path)
	if err != nil {
		return nil, err
	}

	// After a process crash, transaction 12 may be only in the page cache, and the disk still at 11. bbolt considers
	// the pages of 11 free, and the next write can overwrite them. Sync first, or a power failure could then leave
	// neither transaction intact.
	if err := syncFile(path); err != nil {
		return nil, openFailed(path, err)
	}

	sealedTx, err := ensureSealed(scan)
	if err != nil {
		return nil, openFailed(path, err)
	}
	info, err := os.Stat(path)
	if err != nil {
		return nil, openFailed(path, err)
	}

	b, err := newBoltBackend(path)
	if err != nil {
		return nil, openFailed(path, err)
	}
	if err := b.sealAfterOpen(sealedTx, scan.seal.metadata); err != nil {
		return nil, errors.Join(openFailed(path, err), b.Close())
	}

	return &opened{backend: b, scan: scan, file: info}, nil
}

// checkLinked returns a [*CorruptError] if path no longer names the opened file, or that has shrunk. Writes to the
// file still succeed, but a restart could not read them.
func checkLinked(path string, opened os.FileInfo) error {
	current, err := os.Stat(path)
	deleted := errors.Is(err, fs.ErrNotExist)
	replaced := err == nil && (!os.SameFile(current, opened) || current.Size() < opened.Size())
	if deleted || replaced {
		return &CorruptError{
			File:     path,
			Location: "directory entry",
			Problem:  "file was deleted, moved, replaced or truncated while in use",
		}
	}
	return nil
}

func sizeOf(path string) int64 {
	info, err := os.Stat(path)
	if err != nil {
		return 0
	}
	return info.Size()
}

// ensureSealed makes sure that the newest transaction has a seal, and returns its number. It also completes a deletion
// of entries that a crash has interrupted.
func ensureSealed(scan *boltScan) (uint64, error) {
	if scan.ending == endsSealed {
		return scan.pages.meta.transaction, nil
	}
	sealingTx := scan.pages.meta.transaction + 1

	// Use bbolt directly, because opening the file with raft-boltdb would first add a transaction without a seal.
	err := catchPanic(scan.path, func() error {
		db, err := bbolt.Open(scan.path, 0o600, boltOptions())
		if err != nil {
			return err
		}
		err = db.Update(func(tx *bbolt.Tx) error {
			if err := finishDeletion(tx, scan.seal.pending); err != nil {
				return err
			}
			return writeSeal(tx, scan)
		})
		return errors.Join(err, db.Close())
	})
	return sealingTx, err
}

// finishDeletion deletes the pending entries, if any. A seal announces a deletion, and the next transaction performs
// it, so a crash can come between the two.
func finishDeletion(tx *bbolt.Tx, pending Range) error {
	logs := tx.Bucket([]byte(boltLogs))
	for i := pending.First; pending.has(i); i++ {
		if err := logs.Delete(entryKey(i)); err != nil {
			return fmt.Errorf("delete entry %d: %w", i, err)
		}
	}
	return nil
}

func writeSeal(tx *bbolt.Tx, scan *boltScan) error {
	sealed := seal{transaction: uint64(tx.ID()), metadata: scan.seal.metadata}
	value, err := scan.coder.encode(metadataIndex, sealed.encode())
	if err != nil {
		return err
	}
	return tx.Bucket([]byte(boltLogs)).Put(entryKey(metadataIndex), value)
}

// sealAfterOpen writes a seal, after checking that only the opening of the file has followed sealedTx.
func (b *boltBackend) sealAfterOpen(sealedTx uint64, record []byte) error {
	if openingTx := sealedTx + 1; b.transaction != openingTx {
		return fmt.Errorf("the newest transaction is %d, expected %d: another process wrote to the file",
			b.transaction, openingTx)
	}
	return catchPanic(b.path, func() error { return b.Write(LogChange{Metadata: record}) })
}

// catchPanic calls do, and returns a [*CorruptError] if bbolt panics, as it can on a corrupt file.
func catchPanic(path string, do func() error) error {
	_, err := protect(path, do)
	return err
}

// openFailed returns the error for a verified file that cannot be opened: it is in use, or the
// disk has failed.
func openFailed(path string, err error) error {
	if errors.Is(err, berrors.ErrTimeout) {
		return &inUseError{path}
	}
	if _, corrupt := errors.AsType[*CorruptError](err); corrupt {
		return err
	}
	return &Error{Op: opOpen, Dir: filepath.Dir(path), Err: fmt.Errorf("open %s: %w", path, err)}
}

// inUseError means that another process has the file open.
type inUseError struct{ path string }

func (e *inUseError) Error() string {
	return fmt.Sprintf("%s is in use by another process: stop that process first", e.path)
}

func syncFile(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func entryKey(index uint64) []byte { return binary.BigEndian.AppendUint64(nil, index) }
