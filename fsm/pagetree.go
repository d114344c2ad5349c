package fsm

import (
	"fmt"
	"io"
	"slices"

	"github.com/cespare/xxhash/v2"
)

// This file lets a [store] detect corrupt pages, for which bbolt has no checksums. A bbolt file is a B+ tree
// of pages: branches point to other pages, and leaves hold keys and values. A commit never changes a page of
// the tree. It writes a modified copy, and new copies of the branches above it.
//
// The store mirrors that tree in memory, with a [pageRef] that holds the checksum of each page. Every page is checked
// against the mirror before it is used.

// pageRef describes a page as it was written. The mirrors of successive commits share the pageRefs of unchanged
// pages. There are four kinds:
//
//	root           its children are bbolt's buckets, each of which is a tree of its own
//	branch         has children, and its content is cached
//	leaf           has no children, and is read from the file
//	inline bucket  a leaf so small that bbolt stores it within the root; its content is cached, and its id is 0
type pageRef struct {
	id       uint64
	sum      uint64 // the checksum
	size     int    // in bytes; a page with a large value spans several pages of the file
	children []*pageRef
	cached   rawPage
	inlineIn *pageRef   // the page that contains an inline bucket, else nil
	filter   leafFilter // of a leaf's keys

	// verifiedInTx is the ID of the last write transaction that checked the page, and keptInTx that of the last one
	// whose new tree reused it. Only the writer uses them. The other fields are immutable.
	verifiedInTx, keptInTx int
}

func (r *pageRef) isLeaf() bool { return r.children == nil }

// leafFor returns the leaf below r that covers key.
func (r *pageRef) leafFor(key []byte) *pageRef {
	for !r.isLeaf() {
		i, _ := r.cached.search(key)
		r = r.children[i]
	}
	return r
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

// readUnverified returns size bytes, starting at page id. They are valid until the next read.
func (p *pageReader) readUnverified(id uint64, size int) (rawPage, error) {
	p.buffer = slices.Grow(p.buffer[:0], size)[:size]
	if _, err := p.file.ReadAt(p.buffer, int64(id)*int64(p.pageSize)); err != nil {
		return nil, corruptPage(id, err.Error())
	}
	return p.buffer, nil
}

// read returns the verified content of r, which is valid until the next call.
func (p *pageReader) read(r *pageRef) (rawPage, error) {
	if r.inlineIn != nil {
		// An inline bucket has no checksum of its own, so verify the page that contains it.
		_, err := p.read(r.inlineIn)
		return r.cached, err
	}
	content, err := p.readUnverified(r.id, r.size)
	if err != nil {
		return nil, err
	}
	if xxhash.Sum64(content) != r.sum {
		return nil, corruptPage(r.id, "checksum mismatch")
	}
	return content, nil
}

// writeVerifier checks the pages that bbolt is about to read for one write transaction.
type writeVerifier struct {
	reader *pageReader
	txID   int
}

// verifyBatch checks the pages that bbolt reads to apply batch to the tree with that root.
func (v writeVerifier) verifyBatch(root *pageRef, batch storeBatch) error {
	if err := v.verify(root); err != nil {
		return err
	}
	for bucket, writes := range batch {
		for _, w := range writes {
			if err := v.verifyPath(root.children[bucket], w); err != nil {
				return err
			}
		}
	}
	return nil
}

// verify checks the pages that are not nil, once per transaction.
func (v writeVerifier) verify(pages ...*pageRef) error {
	for _, r := range pages {
		if r == nil || r.verifiedInTx == v.txID {
			continue
		}
		if _, err := v.reader.read(r); err != nil {
			return err
		}
		r.verifiedInTx = v.txID
	}
	return nil
}

// verifyPath checks the pages that bbolt reads to apply a write to the bucket ref: those from ref down to the
// leaf with the key. After a deletion, bbolt may merge each of them with its left or right neighbor on the same
// level, so those are checked too.
func (v writeVerifier) verifyPath(ref *pageRef, write keyValue) error {
	isDeletion := write.value == nil
	var beside neighbors
	for {
		if err := v.verify(beside.left, ref, beside.right); err != nil {
			return err
		}
		if ref.isLeaf() {
			return nil
		}

		i, _ := ref.cached.search(write.key) // the child that covers the key
		if isDeletion {
			beside = ref.neighborsOfChild(i, beside)
		}
		ref = ref.children[i]
	}
}

// neighbors are the pages next to a page on its level. They are nil at the edges of the tree.
type neighbors struct{ left, right *pageRef }

// neighborsOfChild returns the neighbors of child i of the branch r, given r's own.
func (r *pageRef) neighborsOfChild(i int, own neighbors) (child neighbors) {
	if i > 0 {
		child.left = r.children[i-1]
	} else {
		child.left = own.left.lastChild()
	}
	if i+1 < len(r.children) {
		child.right = r.children[i+1]
	} else {
		child.right = own.right.firstChild()
	}
	return child
}
