package peer

import "crypto/rand"

// startHistory is the part of an [Identity] that records the starts of a node on its data directory.
//
// For example, a node applies 500 entries, restarts, and applies 200 more. Its StartCount is then 2, Resumed is
// [0, 500], and Progress is 700. If it is next started on a copy from entry 600, Resumed becomes [0, 500, 600].
// A member that has seen a Progress of 700 knows from this that the directory was rolled back.
type startHistory struct {
	// StartCount counts process starts on this directory. ProcessNonce is a random ID of the latest
	// start. Peers use them to detect stale connections, rolled-back directories and duplicate
	// processes.
	StartCount   uint64 `json:"start_count"`
	ProcessNonce string `json:"process_nonce"`
	// Lineage has a part of the nonce of each recent start. A copy that is started gets other nonces than the
	// original, so the two differ even when their start counts are equal.
	Lineage Lineage `json:"lineage,omitempty"`
	// Progress is the applied index, which is stored about once per second. Resumed has the Progress with
	// which each recent start began, the newest last. A copy that was made while the node ran resumes with
	// less progress than the members have seen.
	Progress uint64   `json:"progress,omitempty"`
	Resumed  []uint64 `json:"resumed,omitempty"`
}

// recordStart adds a start to the history, before the identity is shared.
func (h *startHistory) recordStart() {
	excess := max(0, len(h.Resumed)+1-maxResumed) // the oldest values, which make room for the new one
	h.Resumed = append(h.Resumed[excess:], h.Progress)
	h.StartCount++
	h.ProcessNonce = rand.Text()
	h.Lineage = h.Lineage.with(h.ProcessNonce)
}
