package peer

import "strings"

// Lineage identifies the recent starts of a node's data directory. It lets the other members detect a node that runs
// on an outdated copy of its directory, such as a restored disk image.
//
// Each start has a random nonce, and appends the nonce's first bytes, its "mark". If a directory is copied after start
// 2, and both are started again, their third marks differ:
//
//	original  aaaaaaaa bbbbbbbb cccccccc
//	copy      aaaaaaaa bbbbbbbb xxxxxxxx
type Lineage string

const (
	// markBytes is the length of the nonce prefix used as a mark.
	markBytes = 8
	// maxMarks limits the lineage, which every handshake carries.
	maxMarks = 1000
)

// mark returns the mark of the start with the given nonce: its first markBytes, padded if it is shorter.
func mark(nonce string) string { return (nonce + "--------")[:markBytes] }

// with returns l after one more start.
func (l Lineage) with(nonce string) Lineage {
	l += Lineage(mark(nonce))
	return l[max(0, len(l)-maxMarks*markBytes):]
}

// contains reports whether l includes the start with the given nonce.
func (l Lineage) contains(nonce string) bool { return strings.Contains(string(l), mark(nonce)) }

// contradicts reports whether l disagrees with seen, a start of this node that another member remembers. It does if l
// has a different mark for the start with that number. count is the number of the last start in l. If l does not cover
// seen, there is no contradiction.
//
// For example, with three marks and a count of 7, l covers the starts 5, 6 and 7. If seen is start 6, its nonce
// must match the second mark.
func (l Lineage) contradicts(count uint64, seen LastStart) bool {
	marks := uint64(len(l) / markBytes)
	if seen.StartCount == 0 || seen.StartCount > count || count-seen.StartCount >= marks {
		return false
	}
	startsSince := count - seen.StartCount
	at := (marks - 1 - startsSince) * markBytes
	return string(l[at:at+markBytes]) != mark(seen.ProcessNonce)
}
