package peer

import (
	"errors"
	"net"
	"time"

	"github.com/leasenode/leasenode/internal/base/connlimit"
)

// This file serves incoming connections. The node that has dialed, the "caller", sends its [Handshake] first,
// which states the purpose of the connection. Connections for raft, forwarded calls and pings then go to the
// listener for that purpose. All others carry only handshakes, and end here.

func (p *Port) acceptLoop() {
	for {
		conn, err := p.cfg.Listener.Accept()
		switch {
		case p.ctx.Err() != nil || errors.Is(err, net.ErrClosed):
			if err == nil {
				_ = conn.Close()
			}
			return
		case err != nil: // possibly transient, such as too many open files
			p.cfg.Logger.Error("failed to accept peer connection", "error", err)
			select {
			case <-p.ctx.Done():
			case <-time.After(100 * time.Millisecond):
			}
		default:
			p.wg.Go(func() { p.serveConn(conn) })
		}
	}
}

// serveConn performs the handshake of an incoming connection and passes it to the listener for its
// purpose. It runs on its own goroutine with a deadline, so that a silent peer cannot block others.
func (p *Port) serveConn(conn net.Conn) {
	if tracked := p.track(conn); !tracked {
		_ = conn.Close()
		return
	}

	_ = conn.SetDeadline(time.Now().Add(p.handshakeTimeout()))
	secured, handshake, err := p.serveHandshakes(conn)
	p.untrack(conn)
	if err != nil {
		if p.ctx.Err() == nil && !errors.Is(err, errKnock) {
			p.cfg.Logger.Debug("rejected a peer connection",
				"from", secured.RemoteAddr().String(), "node", handshake.ID, "error", err)
		}
		_ = secured.Close()
		return
	}

	delivered := p.deliverToListener(secured, handshake)
	if !delivered {
		_ = secured.Close()
	}
}

// serveHandshakes sets up TLS if the caller uses it, and responds to the caller's handshakes. It returns the connection
// to use from then on, even after an error, and the first handshake.
func (p *Port) serveHandshakes(conn net.Conn) (net.Conn, Handshake, error) {
	secured, err := p.secure(conn)
	if err != nil {
		return secured, Handshake{}, err
	}
	handshake, err := p.respond(secured)
	if err == nil && handshake.Purpose == PurposeProbe {
		p.serveProbes(secured)
	}
	return secured, handshake, err
}

// deliverToListener passes conn to the listener for the purpose of h. It returns false if no listener takes it.
func (p *Port) deliverToListener(conn net.Conn, h Handshake) bool {
	listener := p.listeners[h.Purpose]
	if listener == nil {
		return false
	}
	id := p.membership().ServerID(h.ID, h.Incarnation)
	return listener.deliver(id, conn)
}

// serveProbes serves a connection on which a member reports its applied log index, by sending another handshake every
// contactInterval. It returns when a handshake fails, or none arrives in time. The member dials again when it has
// something new to report.
func (p *Port) serveProbes(conn net.Conn) {
	for {
		_ = conn.SetDeadline(time.Now().Add(contactInterval + p.handshakeTimeout()))
		if _, err := p.respond(conn); err != nil {
			return
		}
	}
}

// respond reads the caller's handshake, verifies it, and sends this node's. If the caller is rejected, the
// response tells it why.
func (p *Port) respond(conn net.Conn) (Handshake, error) {
	handshake, err := readHandshake(conn)
	if err != nil {
		return Handshake{}, err
	}
	if rejected, ok := errors.AsType[*RejectedError](checkName(conn, handshake.ID)); ok {
		// The certificate is not that of the named node. The caller may be an ordinary client with a certificate
		// from the same CA, so the response must not reveal the membership.
		err := writeHandshake(conn, Handshake{ID: p.cfg.Identity.ID, Rejection: rejected.Reason})
		return handshake, errors.Join(rejected, err)
	}

	connlimit.Of(conn).Trust() // lifts the resource limits for unauthenticated connections
	err = p.acceptCaller(handshake)
	response := p.responseTo(handshake)
	if rejected, ok := errors.AsType[*RejectedError](err); ok {
		response.Rejection = rejected.Reason
	} else if err != nil {
		response.Rejection = "this node is unavailable: " + err.Error()
	}
	if werr := writeHandshake(conn, response); werr != nil {
		return handshake, errors.Join(err, werr)
	}

	if err != nil {
		return handshake, err
	}
	return handshake, conn.SetDeadline(time.Time{})
}

// responseTo returns this node's handshake for the caller that has sent h. It omits what that caller need not know:
//
//	The caller                     gets Membership  gets LastStarts (the latest start seen of each member)
//	is joining or bootstrapping    yes              no
//	is or was a member             yes              yes
//	has never been a member        no               no
func (p *Port) responseTo(h Handshake) Handshake {
	response := p.newHandshake(h.Purpose)
	switch {
	case response.Membership == nil: // this node has no cluster yet, and nothing to hide
	case h.Purpose == PurposeJoin:
		response.LastStarts = nil
		// Once the caller has been added, it gets signed proof of its membership, for members that missed the change.
		response.Issued = p.cfg.Identity.vouchFor(h, *response.Membership)
	case h.Purpose == PurposeBootstrap:
		response.LastStarts = nil
	case h.Membership == nil || h.Membership.ClusterID() != response.Cluster: // the caller has never been a member
		response.LastStarts = nil
		response.Membership = nil
	}
	return response
}

// track registers conn, so that [Port.Close] interrupts its handshake. It returns false if the port is
// closed already.
func (p *Port) track(conn net.Conn) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.ctx.Err() != nil {
		return false
	}
	p.handshaking[conn] = struct{}{}
	return true
}

func (p *Port) untrack(conn net.Conn) {
	p.mu.Lock()
	defer p.mu.Unlock()
	delete(p.handshaking, conn)
}
