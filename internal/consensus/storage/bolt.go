package storage

import (
	"encoding/binary"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"
)

// LogFile is the name of the [LogBolt] store in a data directory.
const LogFile = "raft.db"

// boltBackend is the [Backend] for raft.db. It stores entries with the library raft-boltdb, which uses bbolt.
//
// Every write includes a [seal], stored like an entry at metadataIndex. It has the metadata record and the
// number of the bbolt transaction that writes it, so that the next start can tell whether the record is the
// newest. That number is known in advance, because raft-boltdb makes exactly one transaction for each call.
//
// raft-boltdb cannot write and delete in one call, so a change that deletes entries takes two transactions. The
// seal in the first lists those entries as "pending", which removes them from the log. The second deletes them.
// After a crash between the two, the next start does that.
type boltBackend struct {
	store boltStore
	path  string
	// transaction is the number of the newest transaction.
	transaction uint64
}

// boltStore is the subset of raft-boltdb that the backend uses.
type boltStore interface {
	StoreLogs(logs []*raft.Log) error
	DeleteRange(first, last uint64) error
	GetLog(index uint64, log *raft.Log) error
	Close() error
}

// boltOptions returns the options of bbolt. The list of free pages is not written, since it grows with the
// file: bbolt rebuilds it at each start. bbolt grows a file by doubling its size, which costs an fsync.
// Starting at 1 MiB avoids the frequent doublings of a small file.
func boltOptions() *bbolt.Options {
	return &bbolt.Options{
		Timeout:         time.Second,
		NoFreelistSync:  true,
		FreelistType:    bbolt.FreelistMapType,
		InitialMmapSize: 1 << 20,
	}
}

// openBolt verifies and opens the file.
//
// A valid file has at most one transaction after its newest seal, and opening it with raft-boltdb adds such a
// transaction. So that a crash cannot leave two, openBolt makes sure that the newest transaction has a seal, then opens
// the file, and then writes a seal again.
func openBolt(path string) (*opened, error) {
	scan, err := scanBolt(path)
	if err != nil {
		return nil, err
	}

	// After a process crash, the newest transaction may be only in the page cache. Sync it first. If it is number 41,
	// then 42 reuses pages of 40, which would still be the newest on the disk. A power failure would then corrupt the
	// file.
	if err := syncFile(path); err != nil {
		return nil, openFailed(path, err)
	}

	expectedTx := scan.pages.meta.transaction
	if !scan.complete() { // a deletion is pending, or the newest transaction has no seal
		if err := finishBoltDeletion(scan); err != nil {
			return nil, openFailed(path, err)
		}
		expectedTx++
	}

	info, err := os.Stat(path)
	if err != nil {
		return nil, openFailed(path, err)
	}

	b, err := newBoltBackend(path)
	if err != nil {
		return nil, openFailed(path, err)
	}

	expectedTx++ // raft-boltdb makes one transaction when it opens the file
	if b.transaction != expectedTx {
		err = fmt.Errorf("the newest transaction is %d, expected %d: another process wrote to the file",
			b.transaction, expectedTx)
	} else {
		_, err = protect(path, func() error { return b.Write(LogChange{Metadata: scan.metadata.encode()}) })
	}
	if err != nil {
		return nil, errors.Join(openFailed(path, err), b.Close())
	}

	return &opened{
		backend:    b,
		path:       path,
		scan:       scan.scanResult,
		bytes:      func() int64 { return sizeOf(path) },
		checkFiles: func() error { return checkLinked(path, info) },
	}, nil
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

// newBoltBackend opens the file, which has been verified, or creates it without a metadata
// record.
func newBoltBackend(path string) (*boltBackend, error) {
	b := &boltBackend{path: path}
	// bbolt can panic on a corrupt file. protect() turns that into an error.
	_, err := protect(path, func() error {
		store, err := raftboltdb.New(raftboltdb.Options{
			Path:                    path,
			BoltOptions:             boltOptions(),
			MsgpackUseNewTimeFormat: true,
		})
		if err == nil {
			b.store = store
		}
		return err
	})
	if err != nil {
		return nil, err
	}

	b.transaction, err = newestTransaction(path)
	if err != nil {
		return nil, errors.Join(err, b.store.Close())
	}
	return b, nil
}

func syncFile(path string) error {
	f, err := os.OpenFile(path, os.O_WRONLY, 0)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

// finishBoltDeletion deletes any pending entries and writes a new seal, in one transaction. It uses bbolt
// directly, because opening the file with raft-boltdb would first add a transaction without a seal.
func finishBoltDeletion(scan *boltScan) error {
	_, err := protect(scan.path, func() error {
		db, err := bbolt.Open(scan.path, 0o600, boltOptions())
		if err != nil {
			return err
		}

		err = db.Update(func(tx *bbolt.Tx) error {
			logs := tx.Bucket([]byte(boltLogs))
			pending := scan.seal.pending
			for i := pending.First; i > 0 && i <= pending.Last; i++ { // an empty range begins at 0
				if err := logs.Delete(entryKey(i)); err != nil {
					return fmt.Errorf("delete entry %d: %w", i, err)
				}
			}
			sealed := seal{transaction: uint64(tx.ID()), metadata: scan.metadata.encode()}
			value, err := scan.coder.encode(metadataIndex, sealed.encode())
			if err != nil {
				return err
			}
			return logs.Put(entryKey(metadataIndex), value)
		})
		return errors.Join(err, db.Close())
	})
	return err
}

func entryKey(index uint64) []byte { return binary.BigEndian.AppendUint64(nil, index) }

// inUseError means that another process has the file open.
type inUseError struct{ path string }

func (e *inUseError) Error() string {
	return fmt.Sprintf("%s is in use by another process: stop that process first", e.path)
}

// buildBolt creates the file with an empty log.
func buildBolt(path string) error {
	b, err := newBoltBackend(path)
	if err != nil {
		return err
	}
	err = b.Write(LogChange{Metadata: (&metadata{}).encode()})
	return errors.Join(err, b.Close())
}

// Write applies c in one transaction, with two fsyncs, and in a second one if entries are
// deleted.
func (b *boltBackend) Write(c LogChange) error {
	pending, err := c.leftover() // the entries that c deletes without overwriting them
	if err != nil {
		return err
	}

	logs := make([]*raft.Log, 0, 1+len(c.Put))
	for _, e := range c.Put {
		if e.Index == metadataIndex {
			return fmt.Errorf("index %d is reserved for the metadata record", e.Index)
		}
		logs = append(logs, boltLog(e.Index, e.Value))
	}

	sealed := seal{transaction: b.transaction + 1, pending: pending, metadata: c.Metadata}
	logs = append(logs, boltLog(metadataIndex, sealed.encode()))
	if err := b.store.StoreLogs(logs); err != nil {
		return fmt.Errorf("write the metadata record and %d entries: %w", len(c.Put), err)
	}

	b.transaction++
	if pending == (Range{}) {
		return nil
	}
	if err := b.store.DeleteRange(pending.First, pending.Last); err != nil {
		return fmt.Errorf("delete the entries %d to %d: %w", pending.First, pending.Last, err)
	}
	b.transaction++
	return nil
}

func (b *boltBackend) Read(index uint64) ([]byte, error) {
	if index == metadataIndex {
		return nil, nil
	}
	var log raft.Log
	err := b.store.GetLog(index, &log)
	switch {
	case errors.Is(err, raft.ErrLogNotFound):
		return nil, nil
	case errors.Is(err, berrors.ErrDatabaseNotOpen):
		return nil, err
	case err != nil: // it could not be decoded
		return nil, corruptEntry(b.path, index, err.Error())
	}
	return log.Data, nil
}

func (b *boltBackend) Close() error { return b.store.Close() }
