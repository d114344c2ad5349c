package peer

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"strings"
	"time"
	"unicode"
)

// This file opens the outgoing connections of a [Port]. Each begins with an exchange of handshakes, after which
// either node can reject the other; verify.go has those checks.
//
// A parameter named id is a raft ID. It contains the node's name, which [NodeName] extracts, and also distinguishes a
// member from a later replacement with the same name.

// Dial connects to a node's [Port.Listener] for a purpose. The error is a [*RejectedError] if one of the two
// nodes rejects the other.
//
// If the connection later falls silent although the node responds on new ones, the network has dropped it. Its
// reads and writes then fail with ECONNRESET; see silence.go.
func (p *Port) Dial(ctx context.Context, id string, purpose Purpose) (net.Conn, error) {
	conn, err := p.dialWatched(ctx, id, purpose)
	if err != nil {
		return nil, err
	}
	return conn, nil
}

// DialMember is Dial for the member of that name.
func (p *Port) DialMember(ctx context.Context, name string, purpose Purpose) (net.Conn, error) {
	members := p.membership()
	m, known := members.Members.Member(name)
	if !known {
		return nil, fmt.Errorf("dial node %q: not a member of the cluster", name)
	}
	return p.Dial(ctx, members.ServerID(m.ID, m.Incarnation), purpose)
}

// dial is dialWith, with this node's usual handshake for the purpose.
func (p *Port) dial(ctx context.Context, id string, purpose Purpose) (net.Conn, Handshake, error) {
	return p.dialWith(ctx, id, p.newHandshake(purpose))
}

// addrOf returns the dial address of node id.
func (p *Port) addrOf(id string) (string, bool) {
	p.mu.Lock()
	defer p.mu.Unlock()
	addr := p.overridden(NodeName(id), p.knownAddrLocked(id))
	return addr, addr != ""
}

// knownAddrLocked returns the address of node id before any override, or "".
func (p *Port) knownAddrLocked(id string) string {
	if p.bootstrapping != nil {
		return p.bootstrapping.addrs[id] // from --cluster
	}
	if latestHandshake := p.peers[id]; latestHandshake.PeerAddr != "" {
		return latestHandshake.PeerAddr
	}
	if m, ok := p.members.byServerID(id); ok {
		return m.Addr
	}
	return ""
}

// overridden returns the address of [PortConfig.AddrOf] for the node of that name, or else addr.
func (p *Port) overridden(name, addr string) string {
	if p.cfg.AddrOf != nil {
		if other, ok := p.cfg.AddrOf(name); ok {
			return other
		}
	}
	return addr
}

// dialWith dials node id, sends handshake, and returns the connection and the response.
func (p *Port) dialWith(ctx context.Context, id string, handshake Handshake) (net.Conn, Handshake, error) {
	addr, ok := p.addrOf(id)
	if !ok {
		return nil, Handshake{}, fmt.Errorf("dial node %q: not a known member of the cluster", id)
	}

	conn, err := p.connect(ctx, addr)
	if err != nil {
		p.logDial(ctx, addr, err)
		return nil, Handshake{}, fmt.Errorf("dial node %q: %w", id, err)
	}

	response, err := p.exchange(ctx, conn, handshake)
	if err == nil {
		err = p.checkResponse(id, addr, handshake.Purpose, response)
	}
	if response.Rejection == "" { // a rejection has its own message
		p.logDial(ctx, addr, err)
	}
	if err != nil {
		_ = conn.Close()
		return nil, response, err
	}
	if p.cfg.OnDialed != nil {
		p.cfg.OnDialed(conn.RemoteAddr())
	}
	return conn, response, nil
}

// maxDialErrors limits the errors that are logged for one address until a dial succeeds.
const maxDialErrors = 8

// logDial logs why a dial of addr has failed, so that the loops that retry need not. It logs each cause once, until
// it is called with a nil error.
func (p *Port) logDial(ctx context.Context, addr string, err error) {
	if errors.Is(ctx.Err(), context.Canceled) {
		return
	}
	if err == nil {
		p.mu.Lock()
		defer p.mu.Unlock()
		delete(p.dialErrors, addr)
		return
	}
	// Digits are left out, because the local port and the current time differ between attempts.
	cause := strings.Join(strings.FieldsFunc(err.Error(), unicode.IsDigit), "")
	p.mu.Lock()
	logged := p.dialErrors[addr]
	isNew := len(logged) < maxDialErrors && !slices.Contains(logged, cause)
	if isNew {
		p.dialErrors[addr] = append(logged, cause)
	}
	p.mu.Unlock()
	if isNew {
		p.cfg.Logger.Warn("cannot connect to a peer; retrying", "addr", addr, "error", err)
	}
}

// checkResponse fails if a node other than id has responded at addr, or if either side rejects the other.
func (p *Port) checkResponse(id, addr string, purpose Purpose, response Handshake) error {
	switch {
	case response.ID != NodeName(id):
		reason := fmt.Sprintf("node %q responded at %s: check the addresses in --cluster and --dial", response.ID, addr)
		return &RejectedError{ID: id, Reason: reason}
	case response.Rejection != "":
		return p.handleRejection(id, response)
	case purpose == PurposeIdentify: // it only asks who is there, so the node need not be a valid member
		return nil
	default:
		return p.acceptUnlessReplaced(id, response)
	}
}

// handleRejection processes a response in which node id rejects this node, and returns it as an error.
func (p *Port) handleRejection(id string, response Handshake) error {
	if p.membership().Exists() {
		// This stops the node if the response shows that it was removed or rolled back.
		_ = p.acceptHandshake(response)
	}
	if response.Rejection != noClusterYet { // that one is normal during init and member add
		p.logRejection(id, response.Rejection)
	}
	return &RejectedError{ID: id, Reason: "peer rejected this node: " + response.Rejection}
}

// logRejection logs why a peer rejected this node, suppressing consecutive duplicates.
func (p *Port) logRejection(id, reason string) {
	p.mu.Lock()
	repeated := p.rejections[id] == reason
	p.rejections[id] = reason
	member := p.members.Exists()
	p.mu.Unlock()
	if member && !repeated {
		p.cfg.Logger.Error("rejected by peer", "node", id, "reason", reason)
	}
}

// exchange sends this node's handshake on an outgoing connection and returns the response.
func (p *Port) exchange(ctx context.Context, conn net.Conn, handshake Handshake) (Handshake, error) {
	// When ctx is done, a deadline in the past interrupts the exchange.
	stop := context.AfterFunc(ctx, func() { _ = conn.SetDeadline(time.Unix(1, 0)) })
	defer stop()
	_ = conn.SetDeadline(time.Now().Add(p.handshakeTimeout()))
	if err := writeHandshake(conn, handshake); err != nil {
		return Handshake{}, fmt.Errorf("send the handshake: %w", err)
	}

	response, err := readHandshake(conn)
	if err != nil {
		return Handshake{}, err
	}
	if stopped := stop(); !stopped { // ctx has ended, and may spoil the deadline at any moment
		return Handshake{}, context.Cause(ctx)
	}
	return response, errors.Join(checkName(conn, response.ID), conn.SetDeadline(time.Time{}))
}

// newHandshake returns this node's handshake. A member includes its membership, and also the cluster's initial
// settings if the other node is new. A node that is bootstrapping includes the state of its bootstrap.
func (p *Port) newHandshake(purpose Purpose) Handshake {
	id := p.cfg.Identity
	h := id.handshake()
	h.Purpose = purpose
	h.APIAddr = p.cfg.APIAddr
	h.PeerAddr = p.cfg.PeerAddr
	h.EntryVersion = p.cfg.EntryVersion
	h.TestClock = p.cfg.TestClock
	h.Committed = max(h.Progress, p.applied())
	p.mu.Lock()
	defer p.mu.Unlock()

	if p.members.Exists() {
		members := p.members
		h.Cluster = members.ClusterID()
		h.Membership = &members
		if purpose == PurposeBootstrap || purpose == PurposeJoin {
			h.Bootstrap = &BootstrapView{Settings: id.Settings}
		}
	} else if p.bootstrapping != nil {
		h.Bootstrap = p.bootstrapping.view()
	}
	return h
}
