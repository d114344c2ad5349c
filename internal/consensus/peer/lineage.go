package peer

import "strings"

// Lineage holds a mark for each recent start of a data directory, newest last. A copy accumulates
// different marks from the point at which it was taken, which distinguishes it from the original.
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

// contradicts reports whether the lineage of a directory with the given start count excludes seen.
// A start outside the recorded range is not a contradiction.
func (l Lineage) contradicts(count uint64, seen LastStart) bool {
	marks := uint64(len(l) / markBytes)
	if seen.StartCount == 0 || seen.StartCount > count || count-seen.StartCount >= marks {
		return false
	}
	startsSince := count - seen.StartCount
	at := (marks - 1 - startsSince) * markBytes
	return string(l[at:at+markBytes]) != mark(seen.ProcessNonce)
}
