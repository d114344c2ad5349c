package fsm

import (
	"bytes"
	"encoding/binary"
	"fmt"
	"io"
	"slices"
	"sort"

	"github.com/cespare/xxhash/v2"
)

// This file lets a [store] detect corrupt pages, for which bbolt has no checksums. A bbolt file is a B+ tree
// of pages: branches point to other pages, and leaves hold keys and values. A commit never changes a page of
// the tree. It writes a modified copy, and new copies of the branches above it.
//
// The store mirrors that tree in memory, with a [pageRef] that holds the checksum of each page. After a
// commit, [pageTracker] adds the new pages to the mirror. [pageReader] checks every page that it reads
// against it.

// rawPage is a page in version 2 of bbolt's file format, with its overflow pages. A header is followed
// by elements, whose offsets are relative to themselves. Sizes in bytes:
//
//	header         = id:8 flags:2 count:2 overflow:4
//	branch element = offset:4 keySize:4 child:8
//	leaf element   = flags:4 offset:4 keySize:4 valueSize:4
//	bucket value   = root:8 sequence:8, and an inline page if root is 0
type rawPage []byte

const (
	pageHeaderBytes   = 16
	elementBytes      = 16
	bucketHeaderBytes = 16

	branchFlag = 1
)

func (p rawPage) id() uint64     { return binary.NativeEndian.Uint64(p) }
func (p rawPage) isBranch() bool { return binary.NativeEndian.Uint16(p[8:]) == branchFlag }
func (p rawPage) count() int     { return int(binary.NativeEndian.Uint16(p[10:])) }
func (p rawPage) overflow() int  { return p.word(12) }

// word returns the 4-byte number at an offset.
func (p rawPage) word(at int) int { return int(binary.NativeEndian.Uint32(p[at:])) }

// element returns the key and value of element i. In a branch, the value is the ID of a child.
func (p rawPage) element(i int) (key, value []byte) {
	e := p[pageHeaderBytes+i*elementBytes:]
	if p.isBranch() {
		offset := e.word(0)
		keySize := e.word(4)
		return e[offset:][:keySize], e[8:elementBytes]
	}

	offset := e.word(4)
	keySize := e.word(8)
	valueSize := e.word(12)
	data := e[offset:]
	return data[:keySize], slices.Clip(data[keySize:][:valueSize])
}

// search returns the first element of a leaf that is not below key, or the child of a branch that
// covers key.
func (p rawPage) search(key []byte) (i int, exact bool) {
	i, exact = sort.Find(p.count(), func(i int) int {
		other, _ := p.element(i)
		return bytes.Compare(key, other)
	})
	if p.isBranch() && !exact {
		i = max(0, i-1)
	}
	return i, exact
}

// pageRef describes a page as it was written. Like the pages, references form a copy-on-write tree.
// The children of its root are the buckets.
type pageRef struct {
	id, sum uint64
	size    int
	// inlineIn is the page that contains an inline bucket, whose id is 0.
	inlineIn *pageRef
	// resident is the content of a branch or an inline bucket. Other leaves stay on disk.
	resident rawPage
	children []*pageRef
	// verified and kept are the last write transactions that verified the page and that left it
	// in place. Only the writer uses them. The other fields are immutable.
	verified, kept int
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
		if r == nil || r.verified == t.txID {
			continue
		}
		if _, err := t.read(r); err != nil {
			return err
		}
		r.verified = t.txID
	}
	return nil
}

// verifyPath checks the pages that bbolt reads to apply w to the bucket r. After a deletion, it may
// merge each of them with a neighbor.
func (t *pageTracker) verifyPath(r *pageRef, w keyValue) error {
	var left, right *pageRef
	for {
		if err := t.verify(left, r, right); err != nil || r.children == nil {
			return err
		}
		i, _ := r.resident.search(w.key)
		if w.value == nil {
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

// addRoot returns the tree of a commit. Its root is one page, because bbolt never splits a page of
// up to four elements.
func (t *pageTracker) addRoot(id uint64) (*pageRef, error) {
	root, err := t.add(id)
	if err != nil || root.kept == t.txID {
		return root, err
	}
	buckets := slices.Clone(t.buffer) // add has left the root page there
	return root, t.addChildren(root, buckets)
}

// add returns the reference to a page of the new tree, and records the checksums of new pages.
func (t *pageTracker) add(id uint64) (*pageRef, error) {
	if r := t.live[id]; r != nil {
		r.kept = t.txID
		return r, nil
	}
	if err := t.fill(id, t.pageSize); err != nil {
		return nil, err
	}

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

// removeReplaced drops the pages of the previous tree that the commit has copied. It verifies them
// after the copy, or a corrupt record could get a valid checksum on its new page.
func (t *pageTracker) removeReplaced(r *pageRef) error {
	if r == nil || r.kept == t.txID {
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
