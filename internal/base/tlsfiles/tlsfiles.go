// Package tlsfiles has the certificate, the key and the CAs of one side of a connection, and
// reads them again when their files change. So a certificate or a CA is replaced without a
// restart. Open connections stay, except those that [Source.CloseRevoked] closes.
//
// Both sides of every connection show a certificate (mutual TLS), and TLS 1.3 is the oldest
// version. This package decides who is trusted, and not what for.
package tlsfiles

import (
	"bytes"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"os"
	"sync"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// Files are PEM files.
type Files struct {
	// Cert is this side's certificate, followed by intermediate ones, and Key its key.
	Cert, Key string
	// CA has the certificates of the CAs that sign those of the other side. Several can be
	// valid at the same time, as while one replaces another.
	CA string
}

// Set reports whether any file is named.
func (f Files) Set() bool { return f != Files{} }

// Validate returns an [*lease.InvalidError] if some files are named and others are not.
// prefix begins the names of the fields.
func (f Files) Validate(prefix string) error {
	for _, file := range []struct{ field, path string }{{"cert", f.Cert}, {"key", f.Key}, {"ca", f.CA}} {
		if f.Set() && file.path == "" {
			return &lease.InvalidError{Field: prefix + file.field, Problem: "is empty", Limit: fmt.Sprintf("given with the others: %[1]scert, %[1]skey and %[1]sca go together", prefix)}
		}
	}
	return nil
}

// ValidateClient is Validate for a client that may have no certificate, as it has a token.
func (f Files) ValidateClient(prefix string, token bool) error {
	if token && f.Cert == "" && f.Key == "" && f.CA != "" {
		return nil
	}
	return f.Validate(prefix)
}

// checkInterval is how often files are looked at, at most.
const checkInterval = time.Second

// Source is what the files had when they were read last. Safe for concurrent use.
type Source struct {
	files Files
	// failed hears of files that cannot be used after a change; what was read before stays.
	failed func(error)

	mu      sync.Mutex
	checked time.Time
	seen    [3]stamp
	stale   bool // the last read failed
	current material
	conns   map[connID]*revocableConn
}

// material is the content of the files.
type material struct {
	certificate tls.Certificate
	authorities *x509.CertPool
}

// stamp tells one state of a file from another.
type stamp struct {
	size     int64
	modified time.Time
}

// Open reads the files. failed, which may be nil, hears of later changes that cannot be used.
func Open(files Files, failed func(error)) (*Source, error) {
	s := &Source{files: files, failed: failed, conns: map[connID]*revocableConn{}}
	if s.failed == nil {
		s.failed = func(error) {}
	}
	s.seen, s.checked = s.stamps(), time.Now()
	var err error
	s.current, err = read(files)
	return s, err
}

func read(files Files) (material, error) {
	var certificate tls.Certificate
	var err error
	if files.Cert != "" { // a client with a token has none
		certificate, err = tls.LoadX509KeyPair(files.Cert, files.Key)
	}
	if err != nil {
		if _, missing := errors.AsType[*fs.PathError](err); missing {
			return material{}, err
		}
		return material{}, fmt.Errorf("use the certificate %s with the key %s: %w", files.Cert, files.Key, err)
	}
	text, err := os.ReadFile(files.CA)
	if err != nil {
		return material{}, err
	}
	authorities := x509.NewCertPool()
	if !authorities.AppendCertsFromPEM(text) {
		return material{}, fmt.Errorf("%s has no certificate of a CA (PEM)", files.CA)
	}
	if !wholePEM(text) {
		return material{}, fmt.Errorf("%s has a truncated or corrupt PEM block", files.CA)
	}
	return material{certificate, authorities}, nil
}

// wholePEM reports whether every block in text can be decoded. crypto/x509 skips those that cannot,
// so a half-written bundle would revoke a CA.
func wholePEM(text []byte) bool {
	begun := bytes.Count(append([]byte("\n"), text...), []byte("\n-----BEGIN"))
	for block, rest := pem.Decode(text); block != nil; block, rest = pem.Decode(rest) {
		begun--
	}
	return begun == 0
}

func (s *Source) stamps() [3]stamp {
	var stamps [3]stamp
	for i, path := range []string{s.files.Cert, s.files.Key, s.files.CA} {
		if info, err := os.Stat(path); err == nil {
			stamps[i] = stamp{info.Size(), info.ModTime()}
		}
	}
	return stamps
}

// latest returns the content of the files, read again if they have changed.
func (s *Source) latest() material {
	s.mu.Lock()
	defer s.mu.Unlock()
	if time.Since(s.checked) < checkInterval {
		return s.current
	}
	s.checked = time.Now()
	if stamps := s.stamps(); stamps != s.seen {
		s.seen, s.stale = stamps, false
		s.readLocked()
	} else if s.stale { // the cause may have been a permission, or a lack of file descriptors
		s.readLocked()
	}
	return s.current
}

// Reload reads the files now, even if their sizes and modification times are unchanged.
func (s *Source) Reload() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen, s.stale = s.stamps(), false
	s.readLocked()
}

// readLocked replaces the material if the files are valid. It does not report a failed retry.
func (s *Source) readLocked() {
	changed, err := read(s.files)
	if err == nil {
		s.current = changed
	} else if !s.stale {
		s.failed(fmt.Errorf("certificates have changed and cannot be used; those from before stay: %w", err))
	}
	s.stale = err != nil
}

// Stale reports whether the files are unusable, so that their previous content is still in use.
func (s *Source) Stale() bool {
	s.latest()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.stale
}

// Expires returns when this side's certificate expires.
func (s *Source) Expires() time.Time { return s.latest().certificate.Leaf.NotAfter }

// Server returns the configuration of a server, which is good for all its connections. Clients
// without a certificate are refused unless anonymous, which may be nil, returns true.
func (s *Source) Server(anonymous func() bool, protocols ...string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			m, auth := s.latest(), tls.RequireAndVerifyClientCert
			if anonymous != nil && anonymous() {
				auth = tls.VerifyClientCertIfGiven
			}
			return &tls.Config{
				MinVersion: tls.VersionTLS13, NextProtos: protocols,
				Certificates: []tls.Certificate{m.certificate}, ClientCAs: m.authorities, ClientAuth: auth,
				VerifyConnection: func(state tls.ConnectionState) error {
					shown, latest := chain{state.PeerCertificates, x509.ExtKeyUsageClientAuth, time.Now()}, s.latest().authorities
					s.record(hello.Conn, shown, latest)
					if latest != m.authorities && len(shown.certificates) > 0 { // they have changed during the handshake
						return shown.verify(latest)
					}
					return nil
				},
			}, nil
		},
	}
}

// Client returns the configuration of the next connection of a client. The server's
// certificate has to name the host that is dialed.
func (s *Source) Client() *tls.Config {
	m := s.latest()
	c := &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: m.authorities}
	if m.certificate.Leaf != nil {
		c.Certificates = []tls.Certificate{m.certificate}
	}
	return c
}

// Peer is [Source.Client] for conn, whose server is known by its name, and not by its host: any
// certificate of the CAs will do. Its names have to be looked at afterwards.
func (s *Source) Peer(conn net.Conn) *tls.Config {
	c := s.Client()
	// The chain is verified below as crypto/tls does, but for the name of the host.
	c.InsecureSkipVerify = true
	c.VerifyConnection = func(state tls.ConnectionState) error {
		shown := chain{state.PeerCertificates, x509.ExtKeyUsageServerAuth, time.Now()}
		s.record(conn, shown, c.RootCAs)
		return shown.verify(c.RootCAs)
	}
	return c
}
