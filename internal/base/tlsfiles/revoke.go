package tlsfiles

import (
	"context"
	"crypto/x509"
	"net"
	"time"
)

// This file closes the connections whose CA has been removed from the bundle. TLS checks a certificate only
// during the handshake, so such a connection could otherwise stay open forever.
//
// Track adds a connection to Source.conns, and its handshake calls [Source.record] with the peer's certificates.
// CloseRevoked verifies those again after each reload. A reload creates a new *x509.CertPool, so comparing pointers
// shows whether a connection was checked against the current CAs.

// chain holds the certificates that the peer presented in a handshake, leaf first.
type chain struct {
	certificates []*x509.Certificate
	usage        x509.ExtKeyUsage
	presented    time.Time // when the handshake was; a certificate that has expired since still passes verify()
}

// verify returns an error unless the handshake would have succeeded with these CAs.
func (c chain) verify(authorities *x509.CertPool) error {
	intermediates := x509.NewCertPool()
	for _, certificate := range c.certificates[1:] {
		intermediates.AddCert(certificate)
	}
	_, err := c.certificates[0].Verify(x509.VerifyOptions{
		Roots:         authorities,
		Intermediates: intermediates,
		KeyUsages:     []x509.ExtKeyUsage{c.usage},
		CurrentTime:   c.presented,
	})
	return err
}

// connID identifies an open connection, whatever it is wrapped in.
type connID struct{ local, remote string }

func idOf(conn net.Conn) connID { return connID{conn.LocalAddr().String(), conn.RemoteAddr().String()} }

// revocableConn is a connection that is closed when its CA is no longer trusted.
type revocableConn struct {
	conn net.Conn
	// chain is set once, by the handshake.
	chain chain
	// checkedAgainst is the last CA pool that chain was verified against, or nil before the handshake.
	checkedAgainst *x509.CertPool
}

// Track registers conn for [Source.CloseRevoked]. Call it before the handshake, and call untrack,
// which is idempotent, before closing conn.
func (s *Source) Track(conn net.Conn) (untrack func()) {
	id := idOf(conn)
	s.mu.Lock()
	defer s.mu.Unlock()
	tracked := &revocableConn{conn: conn}
	s.conns[id] = tracked
	return func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		if s.conns[id] == tracked { // after a reset, a later connection can have the same addresses
			delete(s.conns, id)
		}
	}
}

// record notes the chain of conn, if that is tracked, and the CAs of its handshake.
func (s *Source) record(conn net.Conn, c chain, authorities *x509.CertPool) {
	id := idOf(conn)
	s.mu.Lock()
	defer s.mu.Unlock()
	if tracked := s.conns[id]; tracked != nil && tracked.checkedAgainst == nil && len(c.certificates) > 0 {
		tracked.chain = c
		tracked.checkedAgainst = authorities
	}
}

// CloseRevoked closes tracked connections whose CA was removed from the bundle, until ctx is done. It calls
// closed(n) whenever it has closed n > 0 of them. Certificate expiry does not close connections.
func (s *Source) CloseRevoked(ctx context.Context, closed func(connections int)) {
	ticker := time.NewTicker(checkInterval / 2)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return
		case <-ticker.C:
		}

		authorities := s.reloadIfChanged().authorities
		n := 0
		for _, tracked := range s.takeUnchecked(authorities) {
			if tracked.chain.verify(authorities) != nil {
				_ = tracked.conn.Close() // it may already be closed
				n++
			}
		}

		if n > 0 {
			closed(n)
		}
	}
}

// takeUnchecked returns the connections not yet verified against authorities, and marks them as verified. The
// caller must do the verification, which is too slow to do under the lock.
func (s *Source) takeUnchecked(authorities *x509.CertPool) (unchecked []*revocableConn) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, tracked := range s.conns {
		if tracked.checkedAgainst != nil && tracked.checkedAgainst != authorities {
			tracked.checkedAgainst = authorities
			unchecked = append(unchecked, tracked)
		}
	}
	return unchecked
}
