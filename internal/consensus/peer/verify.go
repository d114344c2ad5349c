package peer

import (
	"context"
	"fmt"
	"strings"
)

// This file decides whether to accept the handshake h of another node. Any TLS certificate has been checked before.
//
// A handshake has the sender's name, its incarnation (the ID of its data directory), and how often it has started.
// acceptHandshake verifies that the sender is a member, and records its address and latest start. acceptUnlessReplaced
// and acceptUnlessDuplicate each add one check to that.

// Rejections that the rejected node acts on. They are part of the protocol.
const (
	noClusterYet     = "the peer is starting or does not belong to a cluster yet"
	duplicateProcess = "another process is running at its address with the same data directory or a copy"
)

// acceptCaller handles the handshake of an incoming connection. It returns an error if that is rejected.
func (p *Port) acceptCaller(h Handshake) error {
	if h.Purpose == PurposeIdentify { // anyone may ask who this node is
		return nil
	}
	if h.TestClock != p.cfg.TestClock {
		return &RejectedError{
			ID:     h.ID,
			Reason: "only one of the two nodes has a test clock, which would expire leases early: run them in separate clusters",
		}
	}

	switch h.Purpose {
	case PurposeJoin:
		return p.addPending(h) // lists the caller as waiting to be added
	case PurposeBootstrap:
		return p.acceptHandshake(h)
	default:
		return p.acceptMemberCall(h)
	}
}

// acceptMemberCall handles an incoming connection that only a member may open.
func (p *Port) acceptMemberCall(h Handshake) error {
	knownPurpose := p.listeners[h.Purpose] != nil || h.Purpose == PurposeProbe
	if !knownPurpose {
		return &RejectedError{ID: h.ID, Reason: fmt.Sprintf("unknown connection purpose %q", h.Purpose)}
	}
	if !p.membership().Exists() {
		p.noteCaller(h) // tells a bootstrap in progress that a cluster may exist already
		return &RejectedError{ID: h.ID, Reason: noClusterYet}
	}
	return p.acceptUnlessDuplicate(h)
}

// acceptUnlessReplaced handles the response of a node that was dialed as id. A replacement node has the same name but a
// different raft ID, and must not vote on behalf of its predecessor.
func (p *Port) acceptUnlessReplaced(id string, h Handshake) error {
	if err := p.acceptHandshake(h); err != nil {
		return err
	}
	if m := p.membership(); m.Exists() && m.ServerID(h.ID, h.Incarnation) != id {
		return &RejectedError{ID: h.ID, Reason: "node has replaced the member that was dialed"}
	}
	return nil
}

// acceptUnlessDuplicate handles a node that was not dialed at its known address. If such a node reports a new start,
// the member may have restarted. But someone may also have started a copy of its directory elsewhere, while the
// original still runs.
func (p *Port) acceptUnlessDuplicate(h Handshake) error {
	id := p.membership().ServerID(h.ID, h.Incarnation)
	isNewStart := h.StartCount > p.cfg.Identity.lastStart(id).StartCount
	if isNewStart {
		if err := p.checkSingleProcess(h); err != nil {
			return err
		}
	}
	return p.acceptHandshake(h)
}

// checkSingleProcess dials the address of a node that reports a new start count. If another
// process with the same data directory responds, it returns an error: one of the two uses a copy.
func (p *Port) checkSingleProcess(h Handshake) error {
	ctx, cancel := context.WithTimeout(p.ctx, p.handshakeTimeout()/3)
	defer cancel()
	conn, response, err := p.dial(ctx, p.membership().ServerID(h.ID, h.Incarnation), PurposeIdentify)
	if err != nil {
		return nil // no other process responds there
	}
	_ = conn.Close()
	if response.ProcessNonce != h.ProcessNonce && response.Incarnation == h.Incarnation {
		return &RejectedError{ID: h.ID, Reason: duplicateProcess}
	}
	return nil
}

// acceptHandshake verifies that the sender of h is a member, and only then learns from h. While either node is still
// bootstrapping, there is no membership to verify, and the handshake serves only the bootstrap.
func (p *Port) acceptHandshake(h Handshake) error {
	if !p.membership().Exists() {
		p.passToBootstrap(h)
		return nil
	}
	senderIsBootstrapping := h.Purpose == PurposeBootstrap && h.Cluster == ""
	if senderIsBootstrapping {
		return nil // the membership in the response tells the sender that the cluster exists
	}

	id, err := p.verifyMember(h)
	if err != nil {
		return err
	}
	return p.learnFrom(id, h)
}

func (p *Port) passToBootstrap(h Handshake) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.bootstrapping != nil {
		p.bootstrapping.receive(h)
	}
}

// verifyMember returns the raft ID of the sender of h, if that is another member with an up-to-date data directory.
func (p *Port) verifyMember(h Handshake) (string, error) {
	members := p.membershipFor(h)
	id := members.ServerID(h.ID, h.Incarnation)
	if reason := rejectReason(h, members, p.cfg.Identity.lastStart(id)); reason != "" {
		p.cfg.Identity.noteFork(id, h) // if the sender is an outdated copy, remember that
		return "", &RejectedError{ID: h.ID, Reason: reason}
	}
	hasOwnIdentity := h.ID == p.cfg.Identity.ID && h.Incarnation == p.cfg.Identity.Incarnation
	if hasOwnIdentity {
		return "", &RejectedError{ID: h.ID, Reason: "peer is this node itself, or runs on a copy of its data directory"}
	}
	return id, nil
}

// membershipFor returns the membership against which to check the sender of h. That is normally this node's.
//
// But if the sender was added while this node was down, this node's membership lacks it. The sender then proves its
// addition with vouchers, which other members have signed, and is checked against the newer membership in h.
func (p *Port) membershipFor(h Handshake) Membership {
	members := p.membership()
	if !members.Has(h.ID, h.Incarnation) && members.precedes(h.Membership) && members.vouches(h) {
		return *h.Membership
	}
	return members
}

// rejectReason explains why the sender of h is not the member it claims to be, or uses an outdated
// or duplicate data directory. It returns "" for a valid sender. seen is the member's latest known
// start.
func rejectReason(h Handshake, members Membership, seen LastStart) string {
	member, known := members.Members.Member(h.ID)
	switch {
	case h.Cluster != members.ClusterID():
		return fmt.Sprintf("node belongs to cluster %q, expected %q", h.Cluster, members.ClusterID())
	case !known:
		return fmt.Sprintf("node is not a member of the cluster; the members are %s",
			strings.Join(members.Members.Names(), ", "))
	case h.Incarnation != member.Incarnation:
		return fmt.Sprintf("data directory of member %q was wiped or replaced: reattach the original, or replace the member (leasenode member replace %s)",
			h.ID, h.ID)
	default:
		return h.historyConflict(seen)
	}
}
