package fsm

import (
	"encoding/binary"
	"slices"

	"github.com/cespare/xxhash/v2"
	"go.etcd.io/bbolt"
)

// pageTracker keeps the checksums of the state file's pages up to date.
//
// bbolt has no checksums for its data pages. To detect corruption, we keep them in memory, in a "mirror": a tree of
// [pageRef]s with the same shape as bbolt's tree of pages. After each commit, the tracker builds a new mirror, which
// shares the unchanged pages with the previous one.
//
// For example, a commit changes a key in page 5, and bbolt writes the pages 7, 8 and 9:
//
//	           before    after
//	root         2         9     the directory of buckets
//	             |         |
//	branch       3         8     the top of one bucket's tree
//	            / \       / \
//	leaves     4   5     4   7
//
// The tracker records the checksums of 9, 8 and 7, and marks 4 as kept. It then drops 2, 3 and 5.
type pageTracker struct {
	pageReader
	// txID is the transaction ID of the newest commit.
	txID int
	// byID has the mirror's pages by page ID, and nil for the file's other pages.
	byID []*pageRef
}

// mirror builds the mirror of the commit that tx reads, and returns its root. old is the root of the previous mirror,
// or nil for a new file. It works by mark and sweep:
//
//  1. addRoot walks the new tree, and adds each new page to byID. It stops at unchanged pages, and marks them as kept.
//  2. removeReplaced walks the old tree, stops at the kept pages, and drops the others from byID.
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

// addRoot adds the root page, which is the directory of buckets, and everything below it.
//
// bbolt stores that directory as a page of the type "leaf", whose values point to the buckets. addSubtree would stop at
// such a page, so addRoot adds the buckets as its children. The directory is always a single page: the state file has
// four buckets, and bbolt never splits a page of up to four elements.
func (t *pageTracker) addRoot(id uint64) (*pageRef, error) {
	if kept := t.keepIfUnchanged(id); kept != nil {
		return kept, nil
	}
	root, content, err := t.addPage(id)
	if err != nil {
		return nil, err
	}
	return root, t.addChildren(root, slices.Clone(content))
}

// addSubtree adds a branch or a leaf, and everything below it.
func (t *pageTracker) addSubtree(id uint64) (*pageRef, error) {
	if kept := t.keepIfUnchanged(id); kept != nil {
		return kept, nil
	}
	r, content, err := t.addPage(id)
	if err != nil {
		return nil, err
	}
	if !content.isBranch() {
		r.filter = filterOf(content)
		return r, nil
	}
	r.cached = slices.Clone(content) // so that finding the leaf of a key needs no read of the file
	return r, t.addChildren(r, r.cached)
}

// keepIfUnchanged marks a page of the new commit as kept and returns it, if the previous commit has it too. Otherwise
// it returns nil. bbolt never overwrites a page that is in use, so such a page is unchanged, as is everything below it.
func (t *pageTracker) keepIfUnchanged(id uint64) *pageRef {
	r := t.byID[id]
	if r != nil {
		r.keptInTx = t.txID
	}
	return r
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
// It also verifies each dropped page, to catch this sequence:
//
//  1. Before the commit, [writeVerifier] finds the page intact.
//  2. The page becomes corrupt.
//  3. bbolt copies the corrupt data to a new page, whose checksum addPage records as correct.
//
// Only the old page's checksum then reveals the corruption.
func (t *pageTracker) removeReplaced(r *pageRef) error {
	if r == nil || r.keptInTx == t.txID {
		return nil
	}
	// An inline bucket needs no special case. Its id is 0, which is a meta page of bbolt and never in the mirror, and
	// verify checks the page that contains the bucket.
	t.byID[r.id] = nil
	for _, child := range r.children {
		if err := t.removeReplaced(child); err != nil {
			return err
		}
	}
	return t.verify(r)
}

// verify reads a page only to compare it with its checksum.
func (t *pageTracker) verify(r *pageRef) error {
	_, err := t.read(r)
	return err
}
