package peer

import "github.com/leasenode/leasenode/internal/base/wakeup"

// This file processes the handshake of another member, once that member is verified. A handshake carries two kinds of
// news:
//
//   - The cluster's membership, which may be newer than the one that this node has.
//   - Process starts: the sender's current start, and the last start that the sender has seen of each member.
//
// Members remember each other's starts to detect a "rollback": a node that runs on an older copy of its data directory,
// and so has forgotten its votes. For example, if a member has seen start 5 of a node that now reports start 4, that
// node must stop. rollback.go has the rules.

// learnFrom stores the membership and the start in h, the handshake of the member whose raft ID is id. If h shows that
// this node was rolled back or removed, it stops this node instead.
func (p *Port) learnFrom(id string, h Handshake) error {
	// Check for a reason to stop before storing anything. The sender may belong to a second cluster that was
	// started from copies of the directories, and its membership must not end up in this node's file.
	if err := p.checkRollback(id, h); err != nil {
		return err
	}
	if err := p.cfg.Identity.Usable(); err != nil { // this node is already removed or stopped
		return err
	}
	if err := p.adopt(h.Membership); err != nil { // stores it if it is newer, or stops this node if it was removed
		return err
	}

	// The membership may just have changed, so check again that it includes the sender. h.ID is the sender's name, and
	// h.Incarnation identifies its data directory.
	if !p.membership().Has(h.ID, h.Incarnation) {
		return &RejectedError{ID: h.ID, Reason: "node was removed from the cluster"}
	}
	if err := p.storeStart(id, h); err != nil {
		return err
	}

	p.clearWitness(id, h)
	p.mu.Lock()
	p.peers[id] = h
	p.mu.Unlock()
	wakeup.Signal(p.contacted) // Port.Contact may be waiting for this member
	return nil
}

// checkRollback stops this node if the sender of h has seen a newer state of this node's data directory, or a second
// process that runs on a copy of that directory. It first records the sender, id, as a witness: see witness.go.
func (p *Port) checkRollback(id string, h Handshake) error {
	identity := p.cfg.Identity
	var evidence string // for the error message; empty if nothing is wrong
	if h.Rejection == duplicateProcess {
		evidence = duplicateProcess
	} else if seen, known := h.LastStarts[identity.ServerID()]; known {
		evidence = identity.RollbackEvidence(seen)
	}
	if evidence == "" {
		return nil
	}
	p.mayVoteMu.Lock()
	defer p.mayVoteMu.Unlock()
	recordErr := identity.recordWitness(id)
	if err := identity.Usable(); err != nil { // it is stopping already
		return err
	}
	return p.halt(&RolledBackError{
		ID:           identity.ID,
		Witness:      h.ID,
		Evidence:     evidence,
		MayHaveVoted: p.mayVote,
		RecordErr:    recordErr,
	})
}

// storeStart remembers the sender's current start, so that this node can notice if the sender is rolled back later.
func (p *Port) storeStart(id string, h Handshake) error {
	start := LastStart{
		StartCount:   h.StartCount,
		ProcessNonce: h.ProcessNonce,
		PeerAddr:     h.PeerAddr,
		Progress:     h.Progress,
	}
	if err := p.cfg.Identity.setLastStart(id, start); err != nil {
		return err
	}

	// The sender was already checked for a rollback when it was verified. Check again, because a concurrent handshake
	// may have stored another start of the same member since.
	if reason := h.historyConflict(p.cfg.Identity.lastStart(id)); reason != "" {
		return &RejectedError{ID: h.ID, Reason: reason}
	}
	return nil
}
