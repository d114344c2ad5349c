package peer

import "crypto/rand"

// startHistory is the part of an [Identity] that records the starts of a node on its data directory.
//
// It exists to detect a node that runs on an old copy of its directory, such as a volume snapshot. Such a node has
// forgotten votes and log entries. The node sends its history to the other members, which compare it with what they
// have seen before (rollback.go). For example:
//
//	                                              StartCount  Resumed        Progress
//	The node starts, and applies 500 entries.     1           [0]            500
//	It restarts, and applies 200 more.            2           [0, 500]       700
//	It is started on a copy made at entry 600.    3           [0, 500, 600]  600
//
// A member that has seen a Progress of 700 now sees a start that has resumed at 600, and rejects the node.
type startHistory struct {
	// StartCount counts the starts on this directory.
	StartCount uint64 `json:"start_count"`
	// ProcessNonce is a random ID of the latest start. With StartCount, it also lets peers detect stale connections
	// and duplicate processes.
	ProcessNonce string `json:"process_nonce"`
	// Lineage has the first bytes of the ProcessNonce of each recent start. If a directory and its copy are both
	// started, their StartCounts can be equal, but their Lineages differ.
	Lineage Lineage `json:"lineage,omitempty"`
	// Progress is the index of the last applied log entry. It is stored about once per second.
	Progress uint64 `json:"progress,omitempty"`
	// Resumed has the Progress with which each recent start began, the newest last.
	Resumed []uint64 `json:"resumed,omitempty"`
}

// recordStart adds a start to the history. Call it before anything else uses the identity.
func (h *startHistory) recordStart() {
	excess := max(0, len(h.Resumed)+1-maxResumed) // the oldest values, which make room for the new one
	h.Resumed = append(h.Resumed[excess:], h.Progress)
	h.StartCount++
	h.ProcessNonce = rand.Text()
	h.Lineage = h.Lineage.with(h.ProcessNonce)
}
