// Package tlsfiles loads a certificate, key and CA bundle, and reloads them when the files change,
// so that they can be rotated without a restart. Existing connections remain open unless
// [Source.CloseRevoked] closes them.
//
// Connections require TLS 1.3, and use mutual TLS unless the server accepts anonymous clients. The
// package handles authentication, not authorization.
package tlsfiles

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"net"
	"os"
	"sync"
	"time"

	"github.com/leasenode/leasenode/internal/base/smallfile"
	"github.com/leasenode/leasenode/lease"
)

// Files holds the paths of PEM files.
type Files struct {
	// Cert is the certificate chain, leaf first. Key is its private key.
	Cert, Key string
	// CA is the bundle of trusted CAs. It can contain several, for example during a rotation.
	CA string
}

// Set reports whether any path is set.
func (f Files) Set() bool { return f != Files{} }

// Validate returns an [*lease.InvalidError] if only some paths are set. prefix is prepended to
// field names in the error.
func (f Files) Validate(prefix string) error {
	for _, file := range []struct{ field, path string }{{"cert", f.Cert}, {"key", f.Key}, {"ca", f.CA}} {
		if f.Set() && file.path == "" {
			return &lease.InvalidError{
				Field:   prefix + file.field,
				Problem: "is empty",
				Limit:   fmt.Sprintf("set: %[1]scert, %[1]skey and %[1]sca are required together", prefix),
			}
		}
	}
	return nil
}

// ValidateClient is like Validate, but a client with a token needs only a CA.
func (f Files) ValidateClient(prefix string, token bool) error {
	onlyCA := f.Cert == "" && f.Key == "" && f.CA != ""
	if !onlyCA {
		return f.Validate(prefix)
	}
	if !token {
		return &lease.InvalidError{
			Field:   prefix + "cert",
			Problem: "is empty",
			Limit:   "set, with " + prefix + "key, unless the client has a token",
		}
	}
	return nil
}

// checkInterval is the minimum time between checks for changed files.
const checkInterval = time.Second

// Source holds the last valid contents of the files. It is safe for concurrent use.
//
// No goroutine watches the files. Instead, each use, such as a handshake, calls reloadIfChanged, which compares their
// sizes and modification times.
type Source struct {
	files  Files
	reader *smallfile.Reader
	checks []Check
	// onReloadError is called when a reload fails.
	onReloadError func(error)

	mu             sync.Mutex
	checkedAt      time.Time // when the files were last checked for changes
	seen           [3]stamp  // of the certificate, key and CA files at that time
	lastReadFailed bool      // so current is older than the files
	current        material
	passed         []bool                    // which checks the current certificate passed when it was loaded
	conns          map[connID]*revocableConn // the connections that [Source.CloseRevoked] checks
}

// stamp identifies a version of a file.
type stamp struct {
	size     int64
	modified time.Time
}

// Open loads the files. If onReloadError is not nil, it is called when a later reload fails, or adopts a doubtful
// certificate; see [Summary]. A reload also checks the certificate's dates and applies checks; see [Check].
func Open(files Files, onReloadError func(error), checks ...Check) (*Source, error) {
	return OpenWith(new(smallfile.Reader), files, onReloadError, checks...)
}

// OpenWith is like [Open]. Sources with the same reader can share a pipe.
func OpenWith(reader *smallfile.Reader, files Files, onReloadError func(error), checks ...Check) (*Source, error) {
	s := &Source{files: files, reader: reader, onReloadError: onReloadError, conns: map[connID]*revocableConn{}}
	s.checks = append([]Check{validNow}, checks...)
	s.passed = make([]bool, len(s.checks))
	if s.onReloadError == nil {
		s.onReloadError = func(error) {}
	}
	s.seen = s.stamps()
	s.checkedAt = time.Now()
	m, err := read(reader, files)
	if err != nil {
		return s, err
	}
	return s, s.adoptLocked(m) // s is not shared yet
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

// reloadIfChanged returns the current material, reloading it if the files have changed.
func (s *Source) reloadIfChanged() material {
	s.mu.Lock()
	defer s.mu.Unlock()

	if time.Since(s.checkedAt) < checkInterval {
		return s.current
	}
	s.checkedAt = time.Now()
	if stamps := s.stamps(); stamps != s.seen {
		s.seen = stamps
		s.lastReadFailed = false
		s.readLocked()
	} else if s.lastReadFailed {
		// Retry although the files are unchanged. The cause may have been a permission, a lack of file descriptors,
		// or a certificate that was not valid yet.
		s.readLocked()
	}
	return s.current
}

// Reload reads the files now, even if their sizes and modification times are unchanged.
func (s *Source) Reload() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.seen = s.stamps()
	s.lastReadFailed = false
	s.readLocked()
}

// readLocked replaces the material if the files are valid. It reports a failure only if lastReadFailed is
// clear, so that retries do not repeat the report. Callers clear that flag when a new failure is worth
// reporting.
func (s *Source) readLocked() {
	reloaded, err := read(s.reader, s.files)
	if err == nil {
		err = s.adoptLocked(reloaded)
	}
	if err != nil && !s.lastReadFailed {
		s.onReloadError(fmt.Errorf("keeping the previous certificates: %w", err))
	}
	s.lastReadFailed = err != nil
}

// Stale reports whether the files are unusable, so that the previous certificate is still in use.
func (s *Source) Stale() bool {
	s.reloadIfChanged()
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.lastReadFailed
}

// Expires returns the earliest expiry in the chain of the local certificate, including its CA. Of
// several chains, the one that lasts longest counts. If the bundle lacks that CA, its last CA to expire
// counts instead.
func (s *Source) Expires() time.Time { return s.reloadIfChanged().expires }

// CAExpires is like [Source.Expires], but counts only the intermediates and the CA.
func (s *Source) CAExpires() time.Time { return s.reloadIfChanged().caExpires }

// Server returns a server configuration that picks up reloads. Clients must present a certificate
// unless anonymous is non-nil and returns true.
func (s *Source) Server(anonymous func() bool, protocols ...string) *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetConfigForClient: func(hello *tls.ClientHelloInfo) (*tls.Config, error) {
			m := s.reloadIfChanged()
			auth := tls.RequireAndVerifyClientCert
			if anonymous != nil && anonymous() {
				auth = tls.VerifyClientCertIfGiven
			}

			return &tls.Config{
				MinVersion:   tls.VersionTLS13,
				NextProtos:   protocols,
				Certificates: []tls.Certificate{m.certificate},
				ClientCAs:    m.authorities,
				ClientAuth:   auth,
				VerifyConnection: func(state tls.ConnectionState) error {
					return s.recheckClient(hello.Conn, state, m.authorities)
				},
			}, nil
		},
	}
}

// recheckClient runs at the end of a handshake that has verified the client against the CAs in
// handshakeCAs. It records the client's chain for [Source.CloseRevoked], and verifies it again if the CAs
// have changed during the handshake.
func (s *Source) recheckClient(conn net.Conn, state tls.ConnectionState, handshakeCAs *x509.CertPool) error {
	presented := chain{state.PeerCertificates, x509.ExtKeyUsageClientAuth, time.Now()}
	latest := s.reloadIfChanged().authorities
	s.record(conn, presented, latest)
	if latest != handshakeCAs && len(presented.certificates) > 0 {
		return presented.verify(latest)
	}
	return nil
}

// PublicServer returns a server configuration that picks up reloads, and requests no client certificate.
func (s *Source) PublicServer() *tls.Config {
	return &tls.Config{
		MinVersion: tls.VersionTLS13,
		GetCertificate: func(*tls.ClientHelloInfo) (*tls.Certificate, error) {
			return new(s.reloadIfChanged().certificate), nil
		},
	}
}

// Client returns the configuration for one client connection. The server's certificate must match
// the dialed host.
func (s *Source) Client() *tls.Config {
	m := s.reloadIfChanged()
	c := &tls.Config{MinVersion: tls.VersionTLS13, RootCAs: m.authorities}
	if m.certificate.Leaf != nil {
		c.Certificates = []tls.Certificate{m.certificate}
	}
	return c
}

// Peer is like [Source.Client] but skips host name verification, because peers are identified by
// node ID. The caller must check the certificate's names after the handshake.
func (s *Source) Peer(conn net.Conn) *tls.Config {
	c := s.Client()
	// VerifyConnection performs the standard verification, except for the host name.
	c.InsecureSkipVerify = true
	c.VerifyConnection = func(state tls.ConnectionState) error {
		presented := chain{state.PeerCertificates, x509.ExtKeyUsageServerAuth, time.Now()}
		s.record(conn, presented, c.RootCAs)
		return presented.verify(c.RootCAs)
	}
	return c
}
