package tlsfiles_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"net"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/test/bubble"
)

// The client delays its certificate in the middle of the handshake, and meanwhile the CA is replaced. The
// handshake must fail. Closing the connection later would be too late, because a request can arrive with the
// certificate.
func TestHandshakeRejectsConcurrentlyRemovedCA(t *testing.T) {
	bubble.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		next := t.TempDir()
		now := time.Now()
		require.NoError(t, errors.Join(certs.CreateCA(dir, now), certs.CreateCA(next, now), certs.Issue(dir, certs.Request{Name: "n1", Hosts: []string{"n1"}}, now)))
		cert, key := certs.Paths(dir, "n1")
		ca := filepath.Join(dir, certs.CAFile)
		source, err := tlsfiles.Open(tlsfiles.Files{Cert: cert, Key: key, CA: ca}, nil)
		require.NoError(t, err)
		config := source.Client()
		config.ServerName = "n1"
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			err := errors.Join(os.Rename(filepath.Join(next, certs.CAFile), ca), os.Chtimes(ca, now, now))
			time.Sleep(2 * time.Second)
			return &config.Certificates[0], err
		}
		serverConn, clientConn := net.Pipe()
		defer serverConn.Close()
		go func() { _, _ = io.Copy(io.Discard, tls.Client(clientConn, config)) }()
		_ = serverConn.SetDeadline(now.Add(time.Minute)) // a pipe has no buffer for the alert
		err = tls.Server(serverConn, source.Server(nil)).Handshake()
		if _, ok := errors.AsType[x509.UnknownAuthorityError](err); !ok {
			t.Errorf("Handshake() = %v, want UnknownAuthorityError", err)
		}
	})
}
