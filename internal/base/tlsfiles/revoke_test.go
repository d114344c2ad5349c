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
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
)

// A client begins a handshake while its CA is trusted, but sends its certificate only after that CA has been replaced.
// The server must fail the handshake itself. Closing the connection afterward would be too late, because the client
// can send a request together with its certificate.
func TestHandshakeRejectsConcurrentlyRemovedCA(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		dir := t.TempDir()
		otherCADir := t.TempDir()
		now := time.Now()
		require.NoError(t, certs.CreateCA(dir, now))
		require.NoError(t, certs.CreateCA(otherCADir, now))
		require.NoError(t, certs.Issue(dir, certs.Request{Name: "n1", Hosts: []string{"n1"}}, now))
		cert, key := certs.Paths(dir, "n1")
		ca := filepath.Join(dir, certs.CAFile)
		source, err := tlsfiles.Open(tlsfiles.Files{Cert: cert, Key: key, CA: ca}, nil)
		require.NoError(t, err)

		// The client calls GetClientCertificate in the middle of the handshake. It replaces the CA file, and waits
		// longer than the second after which source checks the size and the modification time of its files again.
		config := source.Client()
		config.ServerName = "n1"
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) {
			err := errors.Join(os.Rename(filepath.Join(otherCADir, certs.CAFile), ca), os.Chtimes(ca, now, now))
			time.Sleep(2 * time.Second)
			return &config.Certificates[0], err
		}

		serverConn, clientConn := net.Pipe()
		defer serverConn.Close()
		go func() { _, _ = io.Copy(io.Discard, tls.Client(clientConn, config)) }()
		_ = serverConn.SetDeadline(now.Add(time.Minute)) // a pipe is unbuffered, so sending the TLS alert can block
		err = tls.Server(serverConn, source.Server(nil)).Handshake()
		if _, ok := errors.AsType[x509.UnknownAuthorityError](err); !ok {
			t.Errorf("Handshake() = %v, want UnknownAuthorityError", err)
		}
	})
}
