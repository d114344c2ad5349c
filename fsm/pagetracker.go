package fsm

import (
	"encoding/binary"
	"slices"

	"github.com/cespare/xxhash/v2"
	"go.etcd.io/bbolt"
)

// pageTracker derives the mirror of each commit, a tree of [pageRef]s, from that of the previous one.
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
// The tracker records the checksums of 9, 8 and 7, and marks 4 as kept. It then drops 2, 3 and 5.
type pageTracker struct {
	pageReader
	// txID is that of the newest commit.
	txID int
	// byID has an element for each page of the file, which is nil unless the latest tree uses that page. bbolt
	// writes only to unused pages. So a page that is found here after a commit has not changed.
	byID []*pageRef
}

// mirror returns the root of the commit that tx reads. old is that of the previous commit, or nil for a new file.
func (t *pageTracker) mirror(tx *bbolt.Tx, old *pageRef) (*pageRef, error) {
	t.txID = tx.ID()
	filePages := int(tx.Size() / int64(t.pageSize))
	t.byID = append(t.byID, make([]*pageRef, filePages-len(t.byID))...) // the file may have grown

	root, err := t.addRoot(uint64(tx.Cursor().Bucket().Root()))
	if err != nil {
		return nil, err
	}
	if err := t.removeReplaced(old); err != nil {
		return nil, err
	}
	t.buffer = nil // free the read buffer, which can be as large as the largest value
	return root, nil
}

// addRoot adds the root page, which lists the buckets, and everything below it. The list always fits on one page: the
// state file has four buckets, and bbolt never splits a page of up to four elements.
func (t *pageTracker) addRoot(id uint64) (*pageRef, error) {
	if unchanged := t.byID[id]; unchanged != nil {
		unchanged.keptInTx = t.txID
		return unchanged, nil
	}
	root, content, err := t.addPage(id)
	if err != nil {
		return nil, err
	}
	return root, t.addChildren(root, slices.Clone(content))
}

// addSubtree adds a branch or a leaf, and everything below it.
func (t *pageTracker) addSubtree(id uint64) (*pageRef, error) {
	if unchanged := t.byID[id]; unchanged != nil {
		unchanged.keptInTx = t.txID
		return unchanged, nil
	}
	r, content, err := t.addPage(id)
	if err != nil {
		return nil, err
	}
	if !content.isBranch() {
		return r, nil
	}
	r.cached = slices.Clone(content)
	return r, t.addChildren(r, r.cached)
}

// addPage records the checksum of a new page. It also returns the content, which is valid until the next read.
func (t *pageTracker) addPage(id uint64) (*pageRef, rawPage, error) {
	content, err := t.readUnverified(id, t.pageSize)
	if err != nil {
		return nil, nil, err
	}

	// A large page continues in the "overflow" pages that follow it. Its header says how many there are.
	overflow := content.overflow()
	filePages := len(t.byID)
	if content.id() != id || overflow >= filePages {
		return nil, nil, corruptPage(id, "invalid header after a write")
	}
	if overflow > 0 {
		content, err = t.readUnverified(id, (1+overflow)*t.pageSize)
		if err != nil {
			return nil, nil, err
		}
	}

	r := &pageRef{id: id, sum: xxhash.Sum64(content), size: len(content)}
	t.byID[id] = r
	return r, content, nil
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
		r.children[i], err = t.addSubtree(id)
		if err != nil {
			return err
		}
	}
	return nil
}

// removeReplaced drops the pages of the previous tree that the commit has replaced, starting at r.
//
// It verifies each of them once more, because a page can become corrupt after the check that precedes a commit, but
// before bbolt copies it. The copy's checksum is then computed from the corrupt data, so only the old page
// reveals the problem.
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
