package storage

import (
	"errors"
	"fmt"
	"time"

	"github.com/hashicorp/raft"
	raftboltdb "github.com/hashicorp/raft-boltdb/v2"
	"go.etcd.io/bbolt"
	berrors "go.etcd.io/bbolt/errors"
)

// LogFile is the name of the log in a data directory.
const LogFile = "raft.db"

// boltBackend is the [entryStore] for raft.db. It stores entries with the library raft-boltdb, which uses bbolt.
//
// Each write also stores the metadata record, which describes the log and has the vote. The record is kept like an
// entry, at the reserved metadataIndex. It is wrapped in a [seal], whose two extra fields solve two problems:
//
//   - If the disk loses a write, an older record could pass for the current one. So the seal has the number of the
//     bbolt transaction that wrote it, and the next start compares that number with the file's newest transaction.
//   - A change must be atomic, but raft-boltdb cannot write and delete in one transaction. So the seal lists the
//     entries to delete as "pending", and from then on they are not part of the log. A second transaction deletes them.
//     After a crash between the two transactions, the next start deletes them.
type boltBackend struct {
	store boltStore
	path  string
	// transaction is the number of the newest bbolt transaction. The backend can count along, because raft-boltdb makes
	// exactly one transaction for each call that writes.
	transaction uint64
}

// boltStore is the subset of raft-boltdb that the backend uses.
type boltStore interface {
	StoreLogs(logs []*raft.Log) error
	DeleteRange(first, last uint64) error
	GetLog(index uint64, log *raft.Log) error
	Close() error
}

// boltOptions returns the options of bbolt:
//
//   - NoFreelistSync avoids writing the list of free pages, which grows with the file. bbolt rebuilds it at each start.
//   - InitialMmapSize avoids the frequent growth of a small file. bbolt doubles the size each time, at the cost of an
//     fsync.
func boltOptions() *bbolt.Options {
	return &bbolt.Options{
		Timeout:         time.Second,
		NoFreelistSync:  true,
		FreelistType:    bbolt.FreelistMapType,
		InitialMmapSize: 1 << 20,
	}
}

// newBoltBackend opens or creates the file. The caller must have verified an existing file, and must write the first
// metadata record to a new one.
func newBoltBackend(path string) (*boltBackend, error) {
	b := &boltBackend{path: path}
	err := catchPanic(path, func() error {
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
