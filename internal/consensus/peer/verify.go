package peer

import (
	"context"
	"fmt"
	"strings"

	"github.com/leasenode/leasenode/internal/base/wakeup"
)

// This file decides whether to accept the handshake h of another node, and learns from those that it accepts. The entry
// points are verifyCaller() for an incoming connection, and authenticateAs() for an outgoing one. Both call
// authenticate(). Any TLS certificate has been checked before.
//
// A node that runs on an old copy of its data directory is "rolled back", and may have forgotten votes and entries. To
// detect that, a handshake identifies the directory (Incarnation), how often it has been started (StartCount), and the
// process (ProcessNonce). Each node stores the latest such "start" of every member, and historyConflict() reports a
// handshake that contradicts it.
//
// A handshake also says what its sender knows about this node. If that shows that this node was removed, or
// runs on an outdated copy of its directory, p.halt stops the process.

// Rejections that the rejected node acts on. They are part of the protocol.
const (
	noClusterYet     = "the peer is starting or does not belong to a cluster yet"
	duplicateProcess = "another process is running at its address with the same data directory or a copy"
)

// verifyCaller returns an error if a connection from another node is rejected.
func (p *Port) verifyCaller(h Handshake) error {
	switch {
	case h.Purpose == PurposeIdentify: // anyone may ask who this node is
		return nil
	case h.TestClock != p.cfg.TestClock:
		return &RejectedError{
			ID:     h.ID,
			Reason: "only one of the two nodes has a test clock, which would expire leases early: run them in separate clusters",
		}
	case h.Purpose == PurposeJoin:
		return p.addPending(h) // lists the caller as waiting to be added
	case h.Purpose == PurposeBootstrap:
		return p.authenticate(h)
	case p.listeners[h.Purpose] == nil && h.Purpose != PurposeProbe:
		return &RejectedError{ID: h.ID, Reason: fmt.Sprintf("unknown connection purpose %q", h.Purpose)}
	case !p.membership().Exists():
		p.noteCaller(h) // tells a bootstrap in progress that a cluster may exist already
		return &RejectedError{ID: h.ID, Reason: noClusterYet}
	}
	return p.authenticateFromAnywhere(h)
}

// authenticateFromAnywhere is [Port.authenticate] for a node that was not dialed at its known address. If such a node
// reports a new start, the member may have restarted. But someone may also have started a copy of its directory
// elsewhere, while the original still runs.
func (p *Port) authenticateFromAnywhere(h Handshake) error {
	id := p.membership().ServerID(h.ID, h.Incarnation)
	if h.StartCount > p.cfg.Identity.lastStart(id).StartCount {
		if err := p.checkSingleProcess(h); err != nil {
			return err
		}
	}
	return p.authenticate(h)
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

// authenticate stores h if its sender is a member with an up-to-date data directory, and returns an
// error otherwise. h has no effect until the local membership or a [Voucher] proves that the sender
// is a member.
//
// There are two exceptions, in which it returns nil without a check: this node has no cluster yet, or the
// sender is still bootstrapping.
func (p *Port) authenticate(h Handshake) error {
	if !p.membership().Exists() {
		p.mu.Lock()
		defer p.mu.Unlock()
		if p.bootstrapping != nil {
			p.bootstrapping.receive(h)
		}
		return nil
	}
	if h.Purpose == PurposeBootstrap && h.Cluster == "" {
		return nil // the membership in the response tells the sender that the cluster exists
	}

	// A sender that was added while this node was down is checked against the newer membership that it has sent,
	// provided that its vouchers, signed statements by other members, prove that it was added.
	members := p.membership()
	if !members.Has(h.ID, h.Incarnation) && members.precedes(h.Membership) && members.vouches(h) {
		members = *h.Membership
	}

	id := members.ServerID(h.ID, h.Incarnation)
	if reason := rejectReason(h, members, p.cfg.Identity.lastStart(id)); reason != "" {
		p.cfg.Identity.noteFork(id, h) // if the sender is an outdated copy, remember that
		return &RejectedError{ID: h.ID, Reason: reason}
	}
	if h.ID == p.cfg.Identity.ID && h.Incarnation == p.cfg.Identity.Incarnation {
		return &RejectedError{ID: h.ID, Reason: "peer is this node itself, or runs on a copy of its data directory"}
	}
	return p.learnFrom(id, h)
}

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

	if !p.membership().Has(h.ID, h.Incarnation) {
		return &RejectedError{ID: h.ID, Reason: "node was removed from the cluster"}
	}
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

	p.mu.Lock()
	p.peers[id] = h
	p.mu.Unlock()
	wakeup.Signal(p.contacted)
	return nil
}

// authenticateAs is [Port.authenticate] for a node dialed as id. A replacement node has the same name but a different
// raft ID, and must not vote on behalf of its predecessor.
func (p *Port) authenticateAs(id string, h Handshake) error {
	if err := p.authenticate(h); err != nil {
		return err
	}
	if m := p.membership(); m.Exists() && m.ServerID(h.ID, h.Incarnation) != id {
		return &RejectedError{ID: h.ID, Reason: "node has replaced the member that was dialed"}
	}
	return nil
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

// membership returns the membership by which this node accepts others. It is empty until
// [Port.Serve] is called.
func (p *Port) membership() Membership {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.members
}

// adopt stores a membership received from a member if it is newer and belongs to this cluster.
// Nodes send only committed memberships.
func (p *Port) adopt(m *Membership) error {
	if !p.membership().precedes(m) {
		return nil
	}
	if own := p.cfg.Identity; !m.Has(own.ID, own.Incarnation) {
		// Stop, but do not store m, which would make the directory unusable for good. The sender may run on a
		// copy, so a removal is stored only when it arrives through this node's own log.
		return p.halt(&RemovedError{ID: own.ID, ClusterID: m.ClusterID(), Index: m.Index})
	}
	return p.SetMembership(*m)
}

// SetMembership makes the port verify nodes by m, a committed membership, if it is newer than the
// current one. m is stored durably before it is used or sent to others. Connections of nodes that
// are no longer members are closed. If this node is no longer a member, [PortConfig.Expelled] is
// called.
func (p *Port) SetMembership(m Membership) error {
	if err := p.cfg.Identity.update(m); err != nil {
		return err
	}
	p.mu.Lock()
	if m.Index <= p.members.Index {
		p.mu.Unlock()
		return nil
	}

	p.members = m
	for id := range p.peers {
		if _, ok := m.byServerID(id); !ok {
			delete(p.peers, id)
		}
	}
	p.mu.Unlock()

	p.closeConnections(func(id string) bool {
		_, ok := m.byServerID(id)
		return !ok
	})
	if err := p.cfg.Identity.Usable(); err != nil {
		p.expel(err)
	}
	return nil
}

// closeConnections closes the connections from the nodes whose raft ID matches.
func (p *Port) closeConnections(matches func(id string) bool) {
	for _, l := range p.listeners {
		l.closeWhere(matches)
	}
}

func (p *Port) expel(cause error) {
	if p.cfg.Expelled != nil {
		p.cfg.Expelled(cause)
	}
}
