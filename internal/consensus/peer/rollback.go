package peer

import (
	"fmt"
	"maps"
)

// A data directory that was restored from a copy has forgotten votes and acknowledged entries. Only the other members
// can notice. So each directory keeps a history of its starts. The node sends it in each [Handshake], once it is on
// disk, and members remember part of the latest report in a [LastStart], called "seen" in this file:
//
//	Field         Sent  Remembered  Meaning
//	StartCount    yes   yes         the serial number of the current start
//	ProcessNonce  yes   yes         a random value that identifies that start
//	Progress      yes   yes         the log index that the node has applied
//	Lineage       yes   no          identifies the nonces of the recent starts
//	Resumed       yes   no          the progress with which each recent start began, the newest last
//	Fork          no    yes         the nonce of the latest start that was rejected as an outdated copy
//
// A directory whose history lacks what a member has seen has gone back in time.
//
// For example, a member has last seen start 5 of a node, with a progress of 900. It rejects the node if that
// reports any of these:
//
//   - Start 4. The copy is from before start 5.
//   - Start 5 with another nonce, or a later start whose lineage has another nonce for start 5. The copy is
//     from before start 5 too, but has been started since.
//   - Start 6, which began with a progress of 700. The copy was made during start 5.
//   - A later start whose lineage includes Fork. The copy was rejected before, and has been restarted.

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
	startsSince := h.StartCount - seen.StartCount // used only after the first case has ruled out an underflow
	switch {
	case h.StartCount < seen.StartCount:
		return fmt.Sprintf("a later start was seen (start %d, this is start %d), so the node runs on an older copy",
			seen.StartCount, h.StartCount)
	case startsSince == 0 && h.ProcessNonce != seen.ProcessNonce, h.Lineage.contradicts(h.StartCount, seen):
		// The start that was seen has another nonce in h, either as the current start or as an earlier one.
		return fmt.Sprintf("its start %d was seen on another copy of its data directory", seen.StartCount)
	case startsSince == 0 || len(h.Resumed) == 0:
		return "" // there is no later start whose progress could be compared
	}

	// The start after the one that was seen must have resumed with at least the progress that was seen. If
	// that start is no longer in Resumed, the oldest one stands in for it, because progress never decreases.
	// For example, if Resumed covers starts 4 to 7 and start 5 was seen, start 6 is at position 4 - 2.
	kept := uint64(len(h.Resumed))
	startAfterSeen := kept - min(startsSince, kept)
	if resumed := h.Resumed[startAfterSeen]; resumed < seen.Progress {
		return fmt.Sprintf("it had reached log index %d, and was then started on a copy from index %d",
			seen.Progress, resumed)
	}
	if seen.Fork != "" && h.Lineage.contains(seen.Fork) { // see noteFork
		return "it was found to be an outdated copy at an earlier start"
	}
	return ""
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

// checkRollback stops this node if h, from an authenticated member, reports that this node's directory was rolled back,
// or that a second process runs on a copy of it.
func (p *Port) checkRollback(h Handshake) error {
	identity := p.cfg.Identity
	var evidence string
	if h.Rejection == duplicateProcess {
		evidence = duplicateProcess
	} else if seen, known := h.LastStarts[identity.ServerID()]; known {
		evidence = identity.RollbackEvidence(seen)
	}
	if evidence == "" {
		return nil
	}
	return p.halt(&RolledBackError{ID: identity.ID, Witness: h.ID, Evidence: evidence})
}

// halt stops this process because of a peer's report, and returns cause. It writes nothing to disk, because the
// report may be wrong: the peer may be the one that runs on a copy. The next start asks the members again.
func (p *Port) halt(cause error) error {
	identity := p.cfg.Identity
	identity.mu.Lock()
	identity.halted = cause // keeps peers from reconnecting
	identity.mu.Unlock()
	p.closeConnections(func(string) bool { return true })
	p.expel(cause)
	return cause
}

// handshake returns the part of a handshake that comes from the identity.
func (i *Identity) handshake() Handshake {
	i.mu.Lock()
	defer i.mu.Unlock()
	return Handshake{
		ID:           i.ID,
		Incarnation:  i.Incarnation,
		StartCount:   i.StartCount,
		ProcessNonce: i.ProcessNonce,
		Lineage:      i.Lineage,
		Progress:     i.Progress,
		Resumed:      i.Resumed,
		LastStarts:   maps.Clone(i.LastStarts),
		Vouchers:     i.Vouchers,
	}
}

func (i *Identity) progress() uint64 {
	i.mu.Lock()
	defer i.mu.Unlock()
	return i.Progress
}

// noteProgress records the progress of member id in memory, until checkpoint() writes it to disk. It reports false if s
// is from another start than the remembered one.
func (i *Identity) noteProgress(id string, s LastStart) bool {
	i.mu.Lock()
	defer i.mu.Unlock()
	known, ok := i.LastStarts[id]
	if !ok || known.ProcessNonce != s.ProcessNonce {
		return false
	}
	if s.Progress > known.Progress {
		known.Progress = s.Progress
		i.LastStarts[id] = known
	}
	return true
}

// noteFork makes sure that an outdated copy of member id stays rejected, however often it restarts.
//
// A history covers only the recent starts, so the one that gives the copy away would eventually drop out. Each
// rejection therefore saves the copy's current nonce as Fork. At the copy's next start, that nonce is in its lineage,
// which is evidence enough.
func (i *Identity) noteFork(id string, h Handshake) {
	i.mu.Lock()
	defer i.mu.Unlock()
	if known, ok := i.LastStarts[id]; ok && h.StartCount > known.StartCount && h.historyConflict(known) != "" {
		known.Fork = h.ProcessNonce
		i.LastStarts[id] = known
	}
}

// checkpoint stores the progress of this node and of the members, if any has changed.
func (i *Identity) checkpoint(applied uint64) error {
	return i.change(func() { i.Progress = max(i.Progress, applied) })
}
