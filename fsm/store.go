package fsm

import (
	"cmp"
	"errors"
	"fmt"
	"iter"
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
}

// keyValue is a write. A nil value deletes the key.
type keyValue struct{ key, value []byte }

// storeBatch has the writes of a transaction, by bucket.
type storeBatch [bucketCount][]keyValue

// createStore creates a file with empty buckets.
func createStore(path string, limits Limits) (*store, error) {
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
	err = db.Update(func(tx *bbolt.Tx) error {
		s.tracker.txID = tx.ID()
		for bucket := range bucketCount {
			if _, err := tx.CreateBucket([]byte{byte(bucket)}); err != nil {
				return err
			}
		}
		return nil
	})
	if err == nil {
		err = s.publish(nil)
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
func (s *store) write(batch storeBatch, recordFill float64) error {
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	tx, err := s.db.Begin(true)
	if err != nil {
		return fmt.Errorf("beginning a transaction: %w", err)
	}
	defer func() { _ = tx.Rollback() }() // fails only if already closed

	// Verify every page that bbolt is about to read.
	old := s.latest.Load()
	s.tracker.txID = old.txID + 1
	if err := cmp.Or(checkTxID(tx, s.tracker.txID), s.tracker.verify(old.root)); err != nil {
		return err
	}

	for bucket, writes := range batch {
		for _, w := range writes {
			if err := s.tracker.verifyPath(old.root.children[bucket], w); err != nil {
				return err
			}
		}
	}

	if err := batch.commit(tx, recordFill); err != nil {
		return err
	}
	return s.publish(old.root)
}

// commit applies b to tx. A page can become corrupt after it was verified, so bbolt can still panic or access
// invalid memory. commit turns both into an error.
func (b storeBatch) commit(tx *bbolt.Tx, recordFill float64) (err error) {
	previous := debug.SetPanicOnFault(true)
	defer debug.SetPanicOnFault(previous)
	defer func() {
		if fault := recover(); fault != nil {
			err = &CorruptStateError{Where: "bbolt page", Problem: fmt.Sprint(fault)}
		}
	}()

	for bucket, writes := range b {
		to := tx.Bucket([]byte{byte(bucket)})
		to.FillPercent = appendFill
		if bucket >= recordsBucket { // records and sessions; the earlier buckets hold the history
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

// publish builds the mirror of the last commit, and lets readers see it. old is the root of the previous
// mirror, or nil for a new file.
func (s *store) publish(old *pageRef) error {
	t := &s.tracker
	return s.db.View(func(tx *bbolt.Tx) error {
		if err := checkTxID(tx, t.txID); err != nil {
			return err
		}

		// The tracker needs a slot for each page, and the file may have grown.
		filePages := int(tx.Size() / int64(s.pageSize))
		t.byID = append(t.byID, make([]*pageRef, filePages-len(t.byID))...)
		rootID := uint64(tx.Cursor().Bucket().Root())
		root, err := t.addRoot(rootID)
		if err != nil {
			return err
		}
		if err := t.removeReplaced(old); err != nil {
			return err
		}

		// Limit the memory that bbolt's mapping of the file occupies; see [Limits].ResidentBytes.
		if excess := len(t.byID) - s.residentPages; excess > 0 {
			excessAddress := s.db.Info().Data + uintptr(s.residentPages*s.pageSize)
			dropPages(excessAddress, uintptr(excess*s.pageSize))
		}
		t.buffer = nil // free the read buffer, which can be as large as the largest value
		s.latest.Store(&storeVersion{txID: t.txID, root: root})
		return nil
	})
}

// storeTx is a read transaction. It is not safe for concurrent use.
type storeTx struct {
	store *store
	pin   *bbolt.Tx // is never read, but keeps bbolt from overwriting the pages of this version
	root  *pageRef
	// lookups has one cursor per bucket for get. Consecutive lookups in the same leaf thus read it only once.
	lookups [bucketCount]cursor
	// err is the first [*CorruptStateError]. It ends all cursors early, so the owner of the
	// transaction must check it before using a result.
	err error
}

// begin starts a read transaction, which the caller must close.
func (s *store) begin() (*storeTx, error) {
	if tx, err := s.tryBegin(); err == nil {
		return tx, nil
	}
	// Between a commit and publish, bbolt is ahead of the mirror, and tryBegin fails. Wait for that write to end.
	s.writeMu.Lock()
	defer s.writeMu.Unlock()
	return s.tryBegin()
}

// tryBegin starts a read transaction. It fails unless bbolt and the mirror are at the same commit.
func (s *store) tryBegin() (*storeTx, error) {
	pin, err := s.db.Begin(false)
	if err != nil {
		return nil, fmt.Errorf("beginning a transaction: %w", err)
	}
	latest := s.latest.Load()
	tx := &storeTx{store: s, pin: pin, root: latest.root}
	for bucket := range tx.lookups {
		tx.lookups[bucket] = cursor{tx: tx, reader: s.newReader()}
	}
	if err := checkTxID(pin, latest.txID); err != nil {
		tx.close()
		return nil, err
	}
	return tx, nil
}

// close is idempotent.
func (tx *storeTx) close() {
	_ = tx.pin.Rollback() // fails only if already closed
}

// get returns the value of key, or nil. It is valid until the next call for that bucket.
func (tx *storeTx) get(bucket int, key string) ([]byte, error) {
	c := &tx.lookups[bucket]
	c.path = c.path[:0]
	if found := c.descend(tx.root.children[bucket], []byte(key)); !found {
		return nil, tx.err
	}
	_, value := c.next()
	return value, tx.err
}

// seek returns a cursor before the first key that is not below start.
func (tx *storeTx) seek(bucket int, start []byte) *cursor {
	c := &cursor{tx: tx, reader: tx.store.newReader()}
	c.descend(tx.root.children[bucket], start)
	return c
}

// from yields the keys from start on with their values, which are valid for one iteration.
func (tx *storeTx) from(bucket int, start string) iter.Seq2[[]byte, []byte] {
	return func(yield func(key, value []byte) bool) {
		c := tx.seek(bucket, []byte(start))
		for {
			key, value := c.next()
			if key == nil || !yield(key, value) {
				return
			}
		}
	}
}

// cursor reads a bucket in key order.
type cursor struct {
	tx     *storeTx
	reader pageReader
	// path has the unvisited children of each branch above leaf.
	path    [][]*pageRef
	leaf    *pageRef
	content rawPage // of leaf
	at      int     // the next element of content
}

// descend walks from r down to the leaf that covers key, and moves to the first element that is not below key.
// It reports whether the key exists. If the leaf is corrupt, it sets c.tx.err.
func (c *cursor) descend(r *pageRef, key []byte) (exact bool) {
	for r.children != nil {
		i, _ := r.cached.search(key)
		c.path = append(c.path, r.children[i+1:])
		r = r.children[i]
	}
	if c.tx.err == nil && c.leaf != r {
		c.leaf = r
		c.content, c.tx.err = c.reader.read(r)
	}
	if c.tx.err == nil {
		c.at, exact = c.content.search(key)
	}
	return exact
}

// next returns the next key and value, which are valid until the next call. The key is nil at the end,
// and after an error of the transaction.
func (c *cursor) next() (key, value []byte) {
	for c.tx.err == nil {
		switch top := len(c.path) - 1; {
		case c.at < c.content.count(): // the leaf has another element
			c.at++
			return c.content.element(c.at - 1)
		case top < 0: // the whole bucket was visited
			return nil, nil
		case len(c.path[top]) == 0: // this branch is finished: go up
			c.path = c.path[:top]
		default: // go down to the first leaf of the branch's next child
			sibling := c.path[top][0]
			c.path[top] = c.path[top][1:]
			c.descend(sibling, nil)
		}
	}
	return nil, nil
}
