package peer

import "fmt"

// A data directory that was restored from a copy has forgotten votes and acknowledged entries. Only the other members
// can notice. So each directory keeps a history of its starts. The node sends it in each [Handshake], once it is on
// disk, and members remember part of the latest report in a [LastStart], called "seen" in this file.
// A directory whose history lacks what a member has seen has gone back in time.
//
// For example, a member has last seen start 5 of a node, with a progress (applied log index) of 900. It rejects the
// node if that reports any of these:
//
//   - Start 4. The copy is from before start 5.
//   - Start 5 with another nonce (its random ID), as the current start or an earlier one. The copy is
//     from before start 5 too, but has been started since.
//   - Start 6, which began with a progress of 700. The copy was made during start 5.
//   - A history with a start that the member has already rejected, whose nonce it keeps in seen.Fork. This is the
//     same copy again, after a restart.
//
// In a handshake, Lineage identifies the recent starts by their nonces, and Resumed has the progress with which each
// began, oldest first.

// maxResumed is the number of recent starts whose initial progress is retained.
const maxResumed = 100

// RolledBackError means that a member has seen a newer state of this node's data directory, or
// another process on a copy of it.
type RolledBackError struct {
	ID string
	// Witness is the name of the member, Evidence what it has seen.
	Witness  string
	Evidence string
}

func (e *RolledBackError) Error() string {
	return fmt.Sprintf("the data directory of node %q was rolled back or copied, according to member %q: %s. It could reissue epochs. "+
		"If nodes are running on copies, stop them and restart the originals. Do not restart an outdated directory. "+
		"If a quorum of the members is intact, start this node with an empty directory and run \"leasenode member replace %s\". "+
		"Otherwise restore a backup into a new cluster (leasenode init --restore); see docs/operations/disaster-recovery.md", e.ID, e.Witness, e.Evidence, e.ID)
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
	if seen.Fork != "" && h.Lineage.contains(seen.Fork) { // see noteFork
		return "it was found to be an outdated copy at an earlier start"
	}
	return ""
}

// hasOtherNonceFor reports whether the start that was seen has another nonce in the history of h.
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
		// That start is no longer listed. Use the oldest that is, whose progress is at least as high.
		return h.Resumed[0]
	}
	return h.Resumed[retained-laterStarts]
}

// RollbackEvidence explains why the directory's history contradicts what a member has seen of it, or
// returns "" if it does not. It is the check of a node's own directory, and adds one rule to
// [Handshake.historyConflict], with which nodes check each other.
func (i *Identity) RollbackEvidence(seen LastStart) string {
	own := i.handshake()
	// Within one start, progress never decreases. Only the node itself can check that: to a peer, a handshake
	// that the network has delayed would look like a decrease.
	if seen.ProcessNonce == own.ProcessNonce && seen.Progress > own.Progress {
		return fmt.Sprintf("it had reached log index %d, and this copy is from index %d", seen.Progress, own.Progress)
	}
	return own.historyConflict(seen)
}
