package fsm

import (
	"bytes"
	"encoding/binary"
	"slices"
	"sort"
)

// This file reads bbolt's pages directly, for the checksums in pagetree.go.

// rawPage is a page of a B+ tree, in version 2 of bbolt's file format. A header is followed by count elements.
// An element's offset is the distance from that element to its key. In a leaf, the value follows the key.
// overflow is the number of further pages that a large page occupies. Sizes are in bytes:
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
		// Each element of a branch has the lowest key of its child. Element i is the first above key, so key
		// belongs to the child before it. A key that is below all elements belongs to the first child.
		i = max(0, i-1)
	}
	return i, exact
}
