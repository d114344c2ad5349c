package peer

// Lineage has a mark of each of the latest starts on a data directory, the newest last. A
// copy that was left behind has other marks from there on, however often it is started, and
// so is told from the directory that went on.
type Lineage string

const (
	// markBytes is how much of a start's nonce is its mark.
	markBytes = 8
	// maxMarks bounds the marks: a handshake has them all.
	maxMarks = 1000
)

// mark is that of the start that nonce names.
func mark(nonce string) string { return (nonce + "--------")[:markBytes] }

// with returns l after one more start.
func (l Lineage) with(nonce string) Lineage {
	l += Lineage(mark(nonce))
	return l[max(0, len(l)-maxMarks*markBytes):]
}

// contradicts reports whether the directory, which is in its start number count, never had
// the start seen. What is not known, as of a start that is too long ago, is no contradiction.
func (l Lineage) contradicts(count uint64, seen LastStart) bool {
	marks := uint64(len(l) / markBytes)
	if seen.StartCount == 0 || seen.StartCount > count || count-seen.StartCount >= marks {
		return false
	}
	at := (marks - 1 - (count - seen.StartCount)) * markBytes
	return string(l[at:at+markBytes]) != mark(seen.ProcessNonce)
}
