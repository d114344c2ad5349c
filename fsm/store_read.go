package fsm

import (
	"fmt"

	"go.etcd.io/bbolt"
)

// This file reads the state file without bbolt, which does not detect corrupt pages.
//
// The file is a tree of pages. The [store] keeps a mirror of that tree in memory, with a [pageRef] for each page,
// and publishes a new mirror after each commit. A read walks down the branches of the mirror. Only the leaf comes
// from the file, and a [pageReader] verifies its checksum.

// storeTx is a read transaction. It is not safe for concurrent use.
type storeTx struct {
	store *store
	pin   *bbolt.Tx // is never read, but keeps bbolt from overwriting the pages of this version
	root  *pageRef
	// lookups has one cursor per bucket for [storeTx.get]. Consecutive lookups in the same leaf thus read it only
	// once.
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
	// tryBegin() fails if a write has committed to bbolt, but has not published its mirror yet. Wait for that write
	// to end.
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
	leaf := tx.root.children[bucket].leafFor([]byte(key))
	c := &tx.lookups[bucket]
	if leaf.filter.excludes([]byte(key)) || !c.descend(leaf, []byte(key)) {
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
	for !r.isLeaf() {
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
