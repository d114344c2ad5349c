package peer

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"io"
	"net"
	"path"
	"slices"
	"strings"
	"syscall"

	"github.com/leasenode/leasenode/internal/base/connlimit"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
)

// This file adds TLS to peer connections: [Port.connect] on the dialing side, and [Port.secure] on the accepting side.
// TLS proves that the peer has a certificate from a trusted CA. When the peer has stated its name in its [Handshake],
// checkName verifies that the certificate is for that name.

// Security is the configuration of mutual TLS between nodes.
type Security struct {
	// Source provides this node's certificate, which must contain its name, and the peer CAs.
	Source *tlsfiles.Source
	// Required rejects peers without TLS. Otherwise they are accepted with a warning, so that a
	// cluster can be migrated to TLS node by node.
	Required bool
}

// CertificateChecks returns the checks that peers apply to the certificate of the node named id.
func CertificateChecks(id string) []tlsfiles.Check {
	return []tlsfiles.Check{
		tlsfiles.Trusted(x509.ExtKeyUsageServerAuth),
		tlsfiles.Trusted(x509.ExtKeyUsageClientAuth),
		func(certificates []*x509.Certificate, _ *x509.CertPool) error {
			return checkCertificate(certificates[0], id)
		},
	}
}

// tlsRecord is the first byte of a TLS connection. A plain one begins with handshakeMagic.
const tlsRecord = 0x16

// connect dials addr, with TLS if this node has a certificate. If the peer has none and TLS is not required, it
// dials again without TLS.
func (p *Port) connect(ctx context.Context, addr string) (net.Conn, error) {
	conn, err := p.cfg.Dial(ctx, addr)
	if err != nil {
		return conn, err
	}
	if p.cfg.Security == nil {
		return conn, nil
	}

	secured := tls.Client(conn, p.cfg.Security.Source.Peer(conn))
	tlsErr := secured.HandshakeContext(ctx)
	if tlsErr == nil {
		return secured, nil
	}

	_ = conn.Close()
	if _, plain := errors.AsType[tls.RecordHeaderError](tlsErr); plain && p.cfg.Security.Required {
		return nil, fmt.Errorf("node at %s does not use TLS: configure --peer-tls-cert on it: %w", addr, tlsErr)
	}
	if p.cfg.Security.Required || !isPlaintextPeer(tlsErr) {
		return nil, fmt.Errorf("TLS handshake with %s: %w", addr, tlsErr)
	}
	p.warnPlain(addr)
	return p.cfg.Dial(ctx, addr)
}

// isPlaintextPeer reports whether a TLS handshake may have failed because the other side has no certificate: such a
// node responds in plaintext, or closes the connection.
func isPlaintextPeer(err error) bool {
	if _, plain := errors.AsType[tls.RecordHeaderError](err); plain {
		return true
	}
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}

// warnPlain logs that a peer has no TLS.
func (p *Port) warnPlain(addr string) {
	p.warnOnce(addr, "peer connection is not encrypted: the peer has no certificate")
}

// maxWarned limits the addresses tracked to deduplicate warnings.
const maxWarned = 1000

// warnOnce logs a warning about addr, suppressing consecutive duplicates.
func (p *Port) warnOnce(addr, warning string) {
	p.mu.Lock()
	repeated := p.warned[addr] == warning
	if len(p.warned) >= maxWarned {
		clear(p.warned)
	}
	p.warned[addr] = warning
	p.mu.Unlock()
	if !repeated {
		p.cfg.Logger.Warn(warning, "addr", addr)
	}
}

// Rejection reasons for a TLS mismatch.
const (
	needsNoTLS = "peer uses TLS, but this node has no certificate: configure --peer-tls-cert on all nodes"
	needsTLS   = "peer does not use TLS, which this node requires: give it a certificate (--peer-tls-cert)"
)

// rejectMode rejects a peer because only one side uses TLS. It responds in plaintext so that the
// peer can report the cause too: a plaintext peer reads the rejection, and a TLS client gets a
// record header error.
func (p *Port) rejectMode(conn net.Conn, reason string) error {
	// Closing with unread data would reset the connection and discard the response.
	// So read the peer's first message, which is longer than the 5 bytes of a TLS record header.
	const minMessageBytes = 6
	_, _ = io.ReadAtLeast(conn, make([]byte, maxHandshakeBytes), minMessageBytes)
	_ = writeHandshake(conn, Handshake{ID: p.cfg.Identity.ID, Rejection: reason})
	host, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
	p.warnOnce(host, "rejected peer connection: "+reason)
	return errors.New(reason)
}

// secure does the TLS handshake of a connection from a peer, if the peer uses TLS.
func (p *Port) secure(conn net.Conn) (net.Conn, error) {
	var first [1]byte
	if _, err := io.ReadFull(conn, first[:]); err != nil {
		return conn, fmt.Errorf("read the handshake: %w", err)
	}

	conn = &peekedConn{Conn: conn, peeked: first[:]}
	switch first[0] {
	case knockByte:
		_, _ = conn.Write(first[:]) // if it fails, the caller knocks again
		return conn, errKnock
	case tlsRecord:
		return p.acceptTLS(conn)
	default:
		return conn, p.acceptPlaintext(conn)
	}
}

func (p *Port) acceptTLS(conn net.Conn) (net.Conn, error) {
	if p.cfg.Security == nil {
		return conn, p.rejectMode(conn, needsNoTLS)
	}
	secured := tls.Server(conn, p.cfg.Security.Source.Server(nil))
	handshake := func() error { return secured.HandshakeContext(p.ctx) }
	// connlimit restricts the CPU time that unauthenticated callers can use up with TLS handshakes.
	if err := connlimit.Of(conn).Handshake(handshake); err != nil {
		return conn, fmt.Errorf("TLS handshake: %w", err)
	}
	return secured, nil
}

func (p *Port) acceptPlaintext(conn net.Conn) error {
	if p.cfg.Security == nil {
		return nil
	}
	if p.cfg.Security.Required {
		return p.rejectMode(conn, needsTLS)
	}
	host, _, _ := net.SplitHostPort(conn.RemoteAddr().String())
	p.warnPlain(host)
	return nil
}

// checkName returns an error if the peer presents a certificate that is not valid for node id.
func checkName(conn net.Conn, id string) error {
	secured, ok := conn.(*tls.Conn)
	if !ok {
		return nil
	}
	return checkCertificate(secured.ConnectionState().PeerCertificates[0], id)
}

// checkCertificate returns an error unless certificate is that of the node named id. The same CA may issue the
// certificates of clients, so a node's must also be valid for a server.
func checkCertificate(certificate *x509.Certificate, id string) error {
	usages := certificate.ExtKeyUsage
	allowsServer := len(usages) == 0 ||
		slices.Contains(usages, x509.ExtKeyUsageServerAuth) ||
		slices.Contains(usages, x509.ExtKeyUsageAny)
	if !allowsServer {
		return &RejectedError{
			ID:     id,
			Reason: "peer presented a client certificate: nodes need the extended key usages serverAuth and clientAuth",
		}
	}

	names := slices.Clone(certificate.DNSNames)
	for _, uri := range certificate.URIs {
		names = append(names, path.Base(uri.Path))
	}

	if slices.Contains(names, id) {
		return nil
	}
	return &RejectedError{
		ID: id,
		Reason: fmt.Sprintf("certificate is for %q, not for %q: the node name must be a DNS name or the last segment of a URI in it",
			strings.Join(names, ", "), id),
	}
}

// peekedConn is a connection whose first bytes were read already. Read returns them again.
type peekedConn struct {
	net.Conn
	peeked []byte
}

// NetConn returns the wrapped connection, for [connlimit.Of].
func (c *peekedConn) NetConn() net.Conn { return c.Conn }

func (c *peekedConn) Read(b []byte) (int, error) {
	if len(c.peeked) > 0 {
		n := copy(b, c.peeked)
		c.peeked = c.peeked[n:]
		return n, nil
	}
	return c.Conn.Read(b)
}
