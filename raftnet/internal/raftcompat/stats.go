package raftcompat

import "strconv"

// LastEntry returns the term and index of the last entry in the log or snapshot.
func (n *Node) LastEntry() (term, index uint64) {
	stats := n.Stats() // RW04: there is no accessor for the term
	number := func(name string) uint64 {
		v, _ := strconv.ParseUint(stats[name], 10, 64)
		return v
	}
	term = number("last_log_term")
	index = number("last_log_index")
	if snapshot := number("last_snapshot_index"); snapshot > index {
		term = number("last_snapshot_term")
		index = snapshot
	}
	return term, index
}

// SnapshotIndex returns the index of the newest snapshot, or 0 if there is none.
func (n *Node) SnapshotIndex() uint64 {
	index, err := strconv.ParseUint(n.Stats()["last_snapshot_index"], 10, 64)
	if err != nil {
		return 0
	}
	return index
}

// logEndsBefore reports whether this node's log and snapshot are less up to date than a log with
// that last entry.
func (n *Node) logEndsBefore(term, index uint64) bool {
	stats := n.Stats() // RW04: there is no accessor for the terms
	before := func(last string) bool {
		ownTerm, _ := strconv.ParseUint(stats[last+"_term"], 10, 64)
		ownIndex, _ := strconv.ParseUint(stats[last+"_index"], 10, 64)
		return ownTerm < term || (ownTerm == term && ownIndex < index)
	}
	return before("last_log") && before("last_snapshot")
}
