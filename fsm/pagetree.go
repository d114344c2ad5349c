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
//  1. Before the commit, verify and verifyPath check the pages that bbolt will read: 2, 3 and 5.
//  2. After it, addRoot records the checksums of 9, 8 and 7. It already knows 4, and marks it as kept.
//  3. removeReplaced drops the old pages that were not kept, 2, 3 and 5, and checks them once more.

// pageRef describes a page as it was written. Like the pages, references form a copy-on-write tree.
// The children of its root are the buckets.
type pageRef struct {
	id   uint64
	sum  uint64 // the checksum
	size int    // in bytes, with its overflow pages
	// inlineIn is set for an inline bucket, which is so small that bbolt stores it within another page. It
	// points to that page, and id is 0.
	inlineIn *pageRef
	// resident is the content of a branch or an inline bucket. Other leaves stay on disk.
	resident rawPage
	children []*pageRef

	// These are the IDs of the last write transactions that verified the page and that left it in place. Only
	// the writer uses them. The other fields are immutable.
	verifiedInTx, keptInTx int
}

// child returns child i, counted from the end if i is negative. The children of nil are nil.
func (r *pageRef) child(i int) *pageRef {
	if r == nil {
		return nil
	}
	return r.children[(i+len(r.children))%len(r.children)]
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

// fill reads size bytes into the buffer, starting at page id.
func (p *pageReader) fill(id uint64, size int) error {
	p.buffer = slices.Grow(p.buffer[:0], size)[:size]
	if _, err := p.file.ReadAt(p.buffer, int64(id)*int64(p.pageSize)); err != nil {
		return corruptPage(id, err.Error())
	}
	return nil
}

// read returns the verified content of r, which is valid until the next call.
func (p *pageReader) read(r *pageRef) (rawPage, error) {
	if r.inlineIn != nil {
		_, err := p.read(r.inlineIn)
		return r.resident, err
	}
	if err := p.fill(r.id, r.size); err != nil {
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
	// live has the pages of the latest tree, by ID. A commit never writes to one of them.
	live []*pageRef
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

// verifyPath checks the pages that bbolt reads to apply w to the bucket r: those from r down to the leaf with
// the key. After a deletion, bbolt may merge each of them with its left or right neighbor on the same level, so
// those are checked too.
func (t *pageTracker) verifyPath(r *pageRef, w keyValue) error {
	var left, right *pageRef
	for {
		if err := t.verify(left, r, right); err != nil || r.children == nil {
			return err
		}
		i, _ := r.resident.search(w.key)
		if w.value == nil { // a deletion
			// The neighbors of child i are its siblings. At either end of r, the neighbor is the nearest
			// child of r's own neighbor.
			left = left.child(-1)
			right = right.child(0)
			if i > 0 {
				left = r.children[i-1]
			}
			if i+1 < len(r.children) {
				right = r.children[i+1]
			}
		}
		r = r.children[i]
	}
}

// addRoot returns the tree of a commit, whose root page has that ID. To bbolt, the root is a leaf with one
// element for each bucket, so add does not descend from it. It is always a single page, because bbolt never
// splits a page of up to four elements.
func (t *pageTracker) addRoot(id uint64) (*pageRef, error) {
	root, err := t.add(id)
	if err != nil || root.keptInTx == t.txID {
		return root, err
	}
	buckets := slices.Clone(t.buffer) // add has left the root page there
	return root, t.addChildren(root, buckets)
}

// add returns the reference to a page of the new tree, and records the checksums of new pages.
func (t *pageTracker) add(id uint64) (*pageRef, error) {
	if r := t.live[id]; r != nil {
		r.keptInTx = t.txID
		return r, nil
	}
	if err := t.fill(id, t.pageSize); err != nil {
		return nil, err
	}

	// A large page continues in the "overflow" pages that follow it. Its header says how many there are.
	overflow := t.buffer.overflow()
	switch {
	case t.buffer.id() != id || overflow >= len(t.live):
		return nil, corruptPage(id, "invalid header after a write")
	case overflow > 0:
		if err := t.fill(id, (1+overflow)*t.pageSize); err != nil {
			return nil, err
		}
	}

	r := &pageRef{id: id, sum: xxhash.Sum64(t.buffer), size: len(t.buffer)}
	t.live[id] = r
	if !t.buffer.isBranch() {
		return r, nil
	}
	r.resident = slices.Clone(t.buffer)
	return r, t.addChildren(r, r.resident)
}

// addChildren adds the pages to which the elements of r point. r is a branch, or the root with its buckets.
func (t *pageTracker) addChildren(r *pageRef, content rawPage) (err error) {
	r.children = make([]*pageRef, content.count())
	for i := range r.children {
		_, value := content.element(i)
		id := binary.NativeEndian.Uint64(value)
		if id == 0 { // a small bucket, whose page is stored inline in the value
			r.children[i] = &pageRef{inlineIn: r, resident: value[bucketHeaderBytes:]}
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
// It verifies each once more. If one became corrupt just before bbolt copied it, the copy would otherwise have
// the corrupt record under a valid checksum.
func (t *pageTracker) removeReplaced(r *pageRef) error {
	if r == nil || r.keptInTx == t.txID {
		return nil
	}
	t.live[r.id] = nil
	for _, child := range r.children {
		if err := t.removeReplaced(child); err != nil {
			return err
		}
	}
	_, err := t.read(r)
	return err
}
