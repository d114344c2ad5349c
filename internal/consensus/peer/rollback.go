package peer

import "fmt"

// This file detects a node whose data directory was replaced with an older copy, such as a volume snapshot. That node
// has forgotten votes and entries that it has acknowledged, and only the other members can notice.
//
// So a data directory records each start of a process on it. Once that history is on disk, the node sends it in each
// [Handshake]. A start has a serial number and a random ID, its nonce. "Progress" is the node's applied log index.
//
//	StartCount, ProcessNonce  the number and the nonce of the current start
//	Lineage                   the first bytes of the nonces of the recent starts
//	Resumed                   the progress with which each recent start began, oldest first
//
// Every member remembers the latest start that it has seen of the node, in a [LastStart], called "seen" in this file.
// Suppose that seen is start 5, with a progress of 900. The member then rejects these histories:
//
//	The node reports                    What has happened
//	that it is at start 4               It runs on a copy from before start 5.
//	another nonce for start 5           The same, but the copy has been started since.
//	that start 6 began at progress 700  It runs on a copy that was made during start 5.

// maxResumed is the number of recent starts whose initial progress is retained.
const maxResumed = 100

// RolledBackError means that a member has seen a newer state of this node's data directory, or
// another process on a copy of it.
type RolledBackError struct {
	ID string
	// Witness is the name of the member, Evidence what it has seen.
	Witness  string
	Evidence string
	// MayHaveVoted means that the node had stopped waiting for the witness, and was free to take part in raft.
	MayHaveVoted bool
	// RecordErr is why the report could not be stored for the next start, or nil.
	RecordErr error
}

func (e *RolledBackError) Error() string {
	condition := "If a quorum of the members is intact"
	if e.MayHaveVoted {
		condition = "This node may have voted before it found out, so the cluster may have lost grants. " +
			"Only if a quorum of intact members has stayed connected since this node started"
	}
	restart := "After a restart, this node votes only when that member has accepted its directory"
	if e.RecordErr != nil {
		restart = fmt.Sprintf("Keep this node stopped, because the report could not be recorded (%v)", e.RecordErr)
	}
	return fmt.Sprintf("the data directory of node %q was rolled back or copied, according to member %q: %s. "+
		"It could reissue epochs. If nodes are running on copies, stop them and restart the originals. "+
		"%s. %s, start this node with an empty directory and run \"leasenode member replace %s\". "+
		"Otherwise restore a backup into a new cluster (leasenode init --restore); "+
		"see docs/operations/disaster-recovery.md", e.ID, e.Witness, e.Evidence, restart, condition, e.ID)
}

// historyConflict explains why the history in h contradicts seen, or returns "" if it does not.
func (h Handshake) historyConflict(seen LastStart) string {
	switch {
	case h.StartCount < seen.StartCount:
		return fmt.Sprintf("a later start was seen (start %d, this is start %d), so the node runs on an older copy",
			seen.StartCount, h.StartCount)
	case h.hasOtherNonceFor(seen):
		return fmt.Sprintf("its start %d was seen on another copy of its data directory", seen.StartCount)
	case h.StartCount == seen.StartCount || len(h.Resumed) == 0:
		return "" // there is no later start whose progress could be compared
	}

	if resumed := h.resumedAfter(seen); resumed < seen.Progress {
		return fmt.Sprintf("it had reached log index %d, and was then started on a copy from index %d",
			seen.Progress, resumed)
	}
	// Fork is the nonce of a start that this member has rejected before. If h lists it, the same copy has restarted.
	if seen.Fork != "" && h.Lineage.contains(seen.Fork) {
		return "it was found to be an outdated copy at an earlier start"
	}
	return ""
}

// hasOtherNonceFor reports whether h has a start with the same number as seen, but with another nonce.
func (h Handshake) hasOtherNonceFor(seen LastStart) bool {
	currentDiffers := h.StartCount == seen.StartCount && h.ProcessNonce != seen.ProcessNonce
	return currentDiffers || h.Lineage.contradicts(h.StartCount, seen)
}

// resumedAfter returns the progress with which the start after seen began. h must be from a later start than seen.
// If seen is start 5 and h is from start 7, h.Resumed ends with the values of starts 6 and 7, and the result is 6's.
func (h Handshake) resumedAfter(seen LastStart) uint64 {
	laterStarts := h.StartCount - seen.StartCount // they are the last elements of h.Resumed
	retained := uint64(len(h.Resumed))
	if laterStarts > retained {
		// The start after seen is no longer listed. Use the oldest listed start, whose progress is at least as high.
		return h.Resumed[0]
	}
	return h.Resumed[retained-laterStarts]
}

// RollbackEvidence is a node's check of its own data directory, against what another member has seen of it. It explains
// why the two contradict each other, or returns "" if they do not. It applies the rules of [Handshake.historyConflict],
// and one more.
func (i *Identity) RollbackEvidence(seen LastStart) string {
	own := i.handshake()
	// Within one start, progress never decreases. Only the node itself can check that: to a peer, a handshake
	// that the network has delayed would look like a decrease.
	if seen.ProcessNonce == own.ProcessNonce && seen.Progress > own.Progress {
		return fmt.Sprintf("it had reached log index %d, and this copy is from index %d", seen.Progress, own.Progress)
	}
	return own.historyConflict(seen)
}

// ShortLogEvidence says how the identity file shows that only the log and the snapshots, which reach the index end, were
// replaced with an older copy. It returns "" if it does not. A node applies only entries that are durable.
func (i *Identity) ShortLogEvidence(end uint64) string {
	if applied := i.progress(); applied > end {
		return fmt.Sprintf("log ends at index %d, but %s shows that the node had applied %d, so it is an older copy",
			end, IdentityFile, applied)
	}
	return ""
}
