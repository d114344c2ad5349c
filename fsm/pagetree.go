package fsm

import (
	"encoding/binary"
	"fmt"
	"io"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// This file lets a [store] detect corrupt pages, for which bbolt has no checksums. A bbolt file is a B+ tree
// of pages: branches point to other pages, and leaves hold keys and values. A commit never changes a page of
// the tree. It writes a modified copy, and new copies of the branches above it.
//
// The store mirrors that tree in memory, with a [pageRef] that holds the checksum of each page. After a
// commit, [pageTracker] adds the new pages to the mirror. [pageReader] checks every page that it reads
// against it.
//
// For example, a commit changes a key in page 5, and bbolt writes the pages 7, 8 and 9:
//
//	           before    after
//	root         2         9
//	             |         |
//	branch       3         8
//	            / \       / \
//	leaves     4   5     4   7
//
// The tracker takes three steps:
//
//  1. Before the commit, verify() and verifyPath() check the pages that bbolt will read: 2, 3 and 5.
//  2. After it, addRoot records the checksums of 9, 8 and 7. It already knows 4, and marks it as kept.
//  3. removeReplaced drops the old pages that were not kept, 2, 3 and 5, and checks them once more.

// pageRef describes a page as it was written. The mirrors of successive commits share the pageRefs of unchanged
// pages. The children of the root are bbolt's buckets, each of which is a tree of its own.
type pageRef struct {
	id   uint64
	sum  uint64 // the checksum
	size int    // in bytes; a page with a large value spans several pages of the file
	// inlineIn is set for an inline bucket, which is so small that bbolt stores it within another page. It
	// points to that page, and id is 0.
	inlineIn *pageRef
	// cached is the content of a branch or an inline bucket, kept in memory. It is nil for all other pages.
	cached   rawPage
	children []*pageRef // nil for a leaf

	// verifiedInTx is the ID of the last write transaction that checked the page, and keptInTx that of the last one
	// whose new tree reused it. Only the [pageTracker] uses them. The other fields are immutable.
	verifiedInTx, keptInTx int
}

// firstChild returns the leftmost child of the branch r, or nil if r is nil.
func (r *pageRef) firstChild() *pageRef {
	if r == nil {
		return nil
	}
	return r.children[0]
}

// lastChild returns the rightmost child of the branch r, or nil if r is nil.
func (r *pageRef) lastChild() *pageRef {
	if r == nil {
		return nil
	}
	return r.children[len(r.children)-1]
}

// pageReader copies pages from a file, so that they cannot change after they were verified.
type pageReader struct {
	file     io.ReaderAt
	pageSize int
	buffer   rawPage
}

func corruptPage(id uint64, problem string) error {
	return &CorruptStateError{Where: fmt.Sprintf("page %d", id), Problem: problem}
}

// loadBuffer reads size bytes into p.buffer, starting at page id. It does not verify them.
func (p *pageReader) loadBuffer(id uint64, size int) error {
	p.buffer = slices.Grow(p.buffer[:0], size)[:size]
	if _, err := p.file.ReadAt(p.buffer, int64(id)*int64(p.pageSize)); err != nil {
		return corruptPage(id, err.Error())
	}
	return nil
}

// read returns the verified content of r, which is valid until the next call.
func (p *pageReader) read(r *pageRef) (rawPage, error) {
	if r.inlineIn != nil {
		// An inline bucket has no checksum of its own, so verify the page that contains it.
		_, err := p.read(r.inlineIn)
		return r.cached, err
	}
	if err := p.loadBuffer(r.id, r.size); err != nil {
		return nil, err
	}
	if xxhash.Sum64(p.buffer) != r.sum {
		return nil, corruptPage(r.id, "checksum mismatch")
	}
	return p.buffer, nil
}

// pageTracker derives the tree of each commit from the previous one.
type pageTracker struct {
	pageReader
	// txID is that of the current write transaction.
	txID int
	// byID has an element for each page of the file, which is nil unless the latest tree uses that page. bbolt
	// writes only to unused pages. So a page that is found here after a commit has not changed.
	byID []*pageRef
}

// verify checks the pages that are not nil, once per transaction.
func (t *pageTracker) verify(pages ...*pageRef) error {
	for _, r := range pages {
		if r == nil || r.verifiedInTx == t.txID {
			continue
		}
		if _, err := t.read(r); err != nil {
			return err
		}
		r.verifiedInTx = t.txID
	}
	return nil
}

// verifyPath checks the pages that bbolt reads to apply a write to the bucket ref: those from ref down to the
// leaf with the key. After a deletion, bbolt may merge each of them with its left or right neighbor on the same
// level, so those are checked too.
func (t *pageTracker) verifyPath(ref *pageRef, write keyValue) error {
	// left and right are the neighbors of ref. They are nil at the edges of the tree, and if nothing is
	// deleted.
	var left, right *pageRef
	for {
		if err := t.verify(left, ref, right); err != nil {
			return err
		}
		if ref.children == nil { // the leaf was reached
			return nil
		}

		i, _ := ref.cached.search(write.key) // the child that covers the key
		if write.value == nil {              // a deletion
			// The neighbors of child i are its siblings. But the first child has no left sibling, so its left
			// neighbor is the last child of the page left of ref. The same goes for the right side.
			left = left.lastChild()
			right = right.firstChild()
			if i > 0 {
				left = ref.children[i-1]
			}
			if i+1 < len(ref.children) {
				right = ref.children[i+1]
			}
		}
		ref = ref.children[i]
	}
}

// addRoot builds and returns the mirror of a commit, whose root page has that ID.
//
// To bbolt, the root is a leaf with one element for each bucket. [pageTracker.add] stops at leaves, so addRoot descends
// into the buckets itself. The root is always a single page, because the state file has four buckets, and bbolt never
// splits a page of up to four elements.
func (t *pageTracker) addRoot(id uint64) (*pageRef, error) {
	root, err := t.add(id)
	if err != nil {
		return root, err
	}
	if root.keptInTx == t.txID { // the commit has changed nothing
		return root, nil
	}

	// The root is new, so t.add() has just read it into the buffer. Reading its children will overwrite that.
	buckets := slices.Clone(t.buffer)
	return root, t.addChildren(root, buckets)
}

// add returns the reference to a page of the new tree. If the previous tree had that page too, it is only marked as
// kept. Otherwise add() reads the page into t.buffer, records its checksum and, for a branch, adds its children.
func (t *pageTracker) add(id uint64) (*pageRef, error) {
	if r := t.byID[id]; r != nil {
		r.keptInTx = t.txID
		return r, nil
	}
	if err := t.loadBuffer(id, t.pageSize); err != nil {
		return nil, err
	}

	// A large page continues in the "overflow" pages that follow it. Its header says how many there are.
	overflow := t.buffer.overflow()
	filePages := len(t.byID)
	switch {
	case t.buffer.id() != id || overflow >= filePages:
		return nil, corruptPage(id, "invalid header after a write")
	case overflow > 0:
		if err := t.loadBuffer(id, (1+overflow)*t.pageSize); err != nil {
			return nil, err
		}
	}

	r := &pageRef{id: id, sum: xxhash.Sum64(t.buffer), size: len(t.buffer)}
	t.byID[id] = r
	if !t.buffer.isBranch() {
		return r, nil
	}
	r.cached = slices.Clone(t.buffer)
	return r, t.addChildren(r, r.cached)
}

// addChildren adds the pages to which the elements of r point. r is a branch, or the root with its buckets.
func (t *pageTracker) addChildren(r *pageRef, content rawPage) (err error) {
	r.children = make([]*pageRef, content.count())
	for i := range r.children {
		_, value := content.element(i)
		id := binary.NativeEndian.Uint64(value) // in both cases, the value begins with the child's page ID
		if id == 0 {                            // a small bucket, whose page is stored inline in the value
			r.children[i] = &pageRef{inlineIn: r, cached: value[bucketHeaderBytes:]}
			continue
		}
		r.children[i], err = t.add(id)
		if err != nil {
			return err
		}
	}
	return nil
}

// removeReplaced drops the pages of the previous tree that the commit has replaced, starting at r.
//
// It verifies each of them once more, because a page can become corrupt after verifyPath but before bbolt copies
// it. The copy's checksum is then computed from the corrupt data, so only the old page reveals the problem.
func (t *pageTracker) removeReplaced(r *pageRef) error {
	if r == nil || r.keptInTx == t.txID {
		return nil
	}
	t.byID[r.id] = nil
	for _, child := range r.children {
		if err := t.removeReplaced(child); err != nil {
			return err
		}
	}
	_, err := t.read(r)
	return err
}
