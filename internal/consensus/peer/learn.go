package peer

import "github.com/leasenode/leasenode/internal/base/wakeup"

// learnFrom acts on the handshake of the verified member id. It stops this node if h shows that it was rolled
// back or removed. Otherwise it stores the sender's membership, if that is newer, and the sender's start.
func (p *Port) learnFrom(id string, h Handshake) error {
	// Check for a reason to stop before storing anything. The sender may belong to a second cluster that was
	// started from copies of the directories, and its membership must not end up in this node's file.
	if err := p.cfg.Identity.Usable(); err != nil {
		return err
	}
	if err := p.checkRollback(h); err != nil {
		return err
	}
	if err := p.adopt(h.Membership); err != nil {
		return err
	}

	if !p.membership().Has(h.ID, h.Incarnation) { // the membership may just have changed
		return &RejectedError{ID: h.ID, Reason: "node was removed from the cluster"}
	}
	if err := p.storeStart(id, h); err != nil {
		return err
	}

	p.mu.Lock()
	p.peers[id] = h
	p.mu.Unlock()
	wakeup.Signal(p.contacted)
	return nil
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

// storeStart remembers the process start that member id reports in h.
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

	// Check again, because a concurrent handshake may have stored another start first.
	if reason := h.historyConflict(p.cfg.Identity.lastStart(id)); reason != "" {
		return &RejectedError{ID: h.ID, Reason: reason}
	}
	return nil
}
