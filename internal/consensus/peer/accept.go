package peer

import (
	"errors"
	"net"
	"time"
)

func (p *Port) acceptLoop() {
	for {
		conn, err := p.cfg.Listener.Accept()
		switch {
		case p.ctx.Err() != nil || errors.Is(err, net.ErrClosed):
			if err == nil {
				_ = conn.Close()
			}
			return
		case err != nil: // for example too many open files, which may pass
			p.cfg.Logger.Error("cannot accept a peer connection", "error", err)
			select {
			case <-p.ctx.Done():
			case <-time.After(100 * time.Millisecond):
			}
		default:
			p.joined.Go(func() { p.serveConn(conn) })
		}
	}
}

// serveConn handles a connection from a peer: it answers the handshake and passes the
// connection to the listener of its purpose. It has a goroutine of its own, and a deadline, so
// that a silent peer does not block others.
func (p *Port) serveConn(conn net.Conn) {
	if !p.track(conn) {
		_ = conn.Close()
		return
	}
	_ = conn.SetDeadline(time.Now().Add(p.handshakeTimeout()))
	plain := conn
	var handshake Handshake
	conn, err := p.secure(conn)
	if err == nil {
		handshake, err = p.respond(conn)
	}
	p.untrack(plain)
	id := p.membership().ServerID(handshake.ID, handshake.Incarnation)
	if listener := p.listeners[handshake.Purpose]; err == nil && listener != nil && listener.deliver(id, conn) {
		return
	}
	if err != nil && p.ctx.Err() == nil {
		p.cfg.Logger.Debug("rejected a peer connection", "from", conn.RemoteAddr().String(), "node", handshake.ID, "error", err)
	}
	_ = conn.Close()
}

func (p *Port) respond(conn net.Conn) (Handshake, error) {
	handshake, err := readHandshake(conn)
	if err != nil {
		return Handshake{}, err
	}
	if rejected, ok := errors.AsType[*RejectedError](checkName(conn, handshake.ID)); ok {
		// It may be a client of the same CA, which must not learn the membership.
		return handshake, errors.Join(rejected, writeHandshake(conn, Handshake{ID: p.cfg.Identity.ID, Rejection: rejected.Reason}))
	}
	err = p.admit(handshake)
	if err == nil && handshake.Purpose == PurposeRaft {
		p.sources.record(handshake.ID, conn.RemoteAddr())
	}
	result := p.answerTo(handshake)
	if rejected, ok := errors.AsType[*RejectedError](err); ok {
		result.Rejection = rejected.Reason
	} else if err != nil {
		result.Rejection = "this node cannot take part: " + err.Error()
	}
	if werr := writeHandshake(conn, result); werr != nil {
		return handshake, errors.Join(err, werr)
	}
	if err != nil {
		return handshake, err
	}
	return handshake, conn.SetDeadline(time.Time{})
}

// answerTo returns this node's handshake, without what the sender of h has no need to know.
func (p *Port) answerTo(h Handshake) Handshake {
	result := p.newHandshake(h.Purpose)
	switch {
	case result.Membership == nil:
	case h.Purpose == PurposeJoin:
		result.LastStarts, result.Issued = nil, p.cfg.Identity.vouchFor(h, *result.Membership)
	case h.Purpose == PurposeBootstrap:
		result.LastStarts = nil
	case h.Membership == nil || h.Membership.ClusterID() != result.Cluster: // it has never been a member
		result.LastStarts, result.Membership = nil, nil
	}
	return result
}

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
