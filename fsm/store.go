package fsm

import (
	"errors"
	"fmt"
	"os"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"go.etcd.io/bbolt"
)

// store is a bbolt file whose reads are verified. All access to the state file goes through it.
//
// A bbolt file is a tree of pages without checksums. A corrupt page makes bbolt return wrong values, skip keys,
// panic or loop. But this process has written the whole file, so it can keep a mirror of the tree in memory, in
// which a [pageRef] holds the checksum and the children of each page (pagetree.go).
//
// Writes go through bbolt, and a [pageTracker] updates the mirror after each commit. Reads bypass bbolt: a
// [cursor] walks down the mirror, reads a leaf from the file, and verifies its checksum.
type store struct {
	db            *bbolt.DB
	file          *os.File // the same file, for reads that bypass bbolt
	pageSize      int
	residentPages int // how many pages of bbolt's memory mapping stay in memory between commits
	latest        atomic.Pointer[storeVersion]

	// writeMu guards tracker. A write holds it until it has stored the new mirror in latest.
	writeMu sync.Mutex
	tracker pageTracker
}

// storeVersion is the mirror of the file after one transaction. The children of root are the buckets.
type storeVersion struct {
	txID int
	root *pageRef
	size int // of the file's used part, in bytes
}

// keyValue is a write. A nil value deletes the key.
type keyValue struct{ key, value []byte }

// storeBatch has the writes of a transaction, by bucket.
type storeBatch [bucketCount][]keyValue

// createStore creates a file with empty buckets.
func createStore(path string, limits Limits) (*store, error) {
	// Nothing is synced, because the file is discarded at the next start, and rebuilt from raft's snapshot and log.
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{
		Timeout:         time.Second,
		NoSync:          true,
		NoGrowSync:      true,
		NoFreelistSync:  true,
		FreelistType:    bbolt.FreelistMapType,
		InitialMmapSize: limits.MmapBytes,
		NoStatistics:    true,
	})
	if err != nil {
		return nil, err
	}

	s := &store{db: db, pageSize: db.Info().PageSize}
	s.residentPages = limits.ResidentBytes / s.pageSize
	s.file, err = os.Open(path)
	if err != nil {
		return nil, errors.Join(err, db.Close(), os.Remove(path))
	}

	s.tracker.pageReader = s.newReader()
	var txID int
	err = db.Update(func(tx *bbolt.Tx) error {
		txID = tx.ID()
		for bucket := range bucketCount {
			if _, err := tx.CreateBucket([]byte{byte(bucket)}); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		err = s.publish(txID, nil)
	}

	if err != nil {
		return nil, errors.Join(err, s.remove())
	}
	return s, nil
}

// remove waits for all transactions, and closes and deletes the file.
func (s *store) remove() error {
	return errors.Join(s.db.Close(), s.file.Close(), os.Remove(s.file.Name()))
}

func (s *store) newReader() pageReader { return pageReader{file: s.file, pageSize: s.pageSize} }

// checkTxID checks that bbolt is at the expected transaction. If bbolt's newest header ("meta page") is
// corrupt, it silently falls back to the previous commit.
func checkTxID(tx *bbolt.Tx, want int) error {
	if tx.ID() != want {
		return &CorruptStateError{
			Where:   "meta page",
			Problem: fmt.Sprintf("has transaction %d instead of %d", tx.ID(), want),
		}
	}
	return nil
}

// write commits batch. recordFill is loadFill or randomFill, depending on the order in which keys arrive. If
// bbolt has to enlarge its memory mapping, write waits for all read transactions. After an error it must not be
// called again.
func (s *store) write(batch storeBatch, recordFill float64) (err error) {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	tx, err := s.db.Begin(true)
	if err != nil {
		return fmt.Errorf("beginning a transaction: %w", err)
	}
	defer func() { _ = tx.Rollback() }() // fails only if already closed

	old := s.latest.Load()
	txID := old.txID + 1
	if err := checkTxID(tx, txID); err != nil {
		return err
	}
	verifier := writeVerifier{reader: &s.tracker.pageReader, txID: txID}
	if err := verifier.verifyBatch(old.root, batch); err != nil {
		return err
	}

	// A page can become corrupt after it was verified, or before it has a checksum. Parsing it can then panic, or access
	// invalid memory.
	previous := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(previous)
	defer func() {
		if fault := recover(); fault != nil {
			err = &CorruptStateError{Where: "bbolt page", Problem: fmt.Sprint(fault)}
		}
	}()
	if err := batch.commit(tx, recordFill); err != nil {
		return err
	}
	return s.publish(txID, old.root)
}

// commit applies b to tx.
func (b storeBatch) commit(tx *bbolt.Tx, recordFill float64) (err error) {
	for bucket, writes := range b {
		to := tx.Bucket([]byte{byte(bucket)})
		to.FillPercent = appendFill
		if bucket == recordsBucket || bucket == sessionsBucket {
			to.FillPercent = recordFill
		}

		for _, w := range writes {
			if w.value == nil {
				err = to.Delete(w.key)
			} else {
				err = to.Put(w.key, w.value)
			}
			if err != nil {
				return fmt.Errorf("writing key %q: %w", w.key, err)
			}
		}
	}
	return tx.Commit()
}

// How full a page is left when it is split.
const (
	appendFill = 0.95 // for the history, which grows only at its end
	loadFill   = 0.9  // for records that are loaded in key order
	randomFill = 0.5  // for records that are written in any order
)

// publish builds the mirror of the commit txID, and lets readers see it. old is the root of the previous
// mirror, or nil for a new file.
func (s *store) publish(txID int, old *pageRef) error {
	return s.db.View(func(tx *bbolt.Tx) error {
		if err := checkTxID(tx, txID); err != nil {
			return err
		}
		root, err := s.tracker.mirror(tx, old)
		if err != nil {
			return err
		}
		s.trimResidentPages(tx)
		s.latest.Store(&storeVersion{txID: txID, root: root, size: int(tx.Size())})
		return nil
	})
}

// trimResidentPages frees the memory of bbolt's mapping of the file, except for its first s.residentPages.
func (s *store) trimResidentPages(tx *bbolt.Tx) {
	filePages := int(tx.Size() / int64(s.pageSize))
	if excess := filePages - s.residentPages; excess > 0 {
		excessAddress := s.db.Info().Data + uintptr(s.residentPages*s.pageSize)
		dropPages(excessAddress, uintptr(excess*s.pageSize))
	}
}
