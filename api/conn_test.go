package api_test

import (
	"crypto/tls"
	"crypto/x509"
	"errors"
	"io"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/credentials"

	"github.com/leasenode/leasenode/api"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/internal/test/logtest"
	"github.com/leasenode/leasenode/internal/test/polltest"
)

// nodeCertificate returns a certificate for n1 from a new CA.
func nodeCertificate(t *testing.T) *tlsfiles.Source {
	t.Helper()
	dir := t.TempDir()
	require.NoError(t,
		errors.Join(
			certs.CreateCA(dir, time.Now()),
			certs.Issue(dir, certs.Request{Name: "n1", Hosts: []string{"127.0.0.1"}}, time.Now()),
		))
	cert, key := certs.Paths(dir, "n1")
	source, err := tlsfiles.Open(tlsfiles.Files{Cert: cert, Key: key, CA: filepath.Join(dir, certs.CAFile)}, nil)
	require.NoError(t, err)
	return source
}

// The client trusts the node, but has a certificate from another CA.
func TestTLSHandshakeFailureIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := nodeCertificate(t)
		log := &logtest.Buffer{}
		n := startWith(t, "n1", func(_ *fakeNode, n *api.Config) {
			n.Credentials = credentials.NewTLS(source.Server(nil, "h2"))
			n.Logger = hclog.New(&hclog.LoggerOptions{Output: log})
		})

		foreign := nodeCertificate(t).Client()
		foreign.RootCAs = source.Client().RootCAs
		foreign.NextProtos = []string{"h2"}
		foreign.ServerName = "127.0.0.1"
		// With TLS 1.3, the client is done before the node has seen its certificate.
		require.NoError(t, tls.Client(n.dial(t, addrOf(n.public)), foreign).Handshake())

		polltest.Eventually(
			t,
			20*time.Second,
			"the node logs why",
			func() bool { return strings.Contains(log.String(), "unknown authority") },
		)
	})
}

// A client with TLS connects to a node without it, and the other way around. The node must log the cause.
func TestTLSMismatchIsLogged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		source := nodeCertificate(t)
		for want, nodeTLS := range map[string]credentials.TransportCredentials{
			"client uses TLS, but this node has no certificate": nil,
			"client does not use TLS, which this node requires": credentials.NewTLS(source.Server(nil, "h2")),
		} {
			log := &logtest.Buffer{}
			n := startWith(t, "n1", func(_ *fakeNode, n *api.Config) {
				n.Credentials = nodeTLS
				n.Logger = hclog.New(&hclog.LoggerOptions{Output: log})
			})

			conn := n.dial(t, addrOf(n.public))
			if nodeTLS == nil {
				config := &tls.Config{RootCAs: x509.NewCertPool(), NextProtos: []string{"h2"}, ServerName: "127.0.0.1"}
				err := tls.Client(conn, config).Handshake()
				if _, plain := errors.AsType[tls.RecordHeaderError](err); !plain {
					t.Errorf("error does not show that the node has no TLS: %v", err)
				}
			} else {
				_, _ = io.WriteString(conn, "PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n")
				_, _ = io.ReadAll(conn) // the node closes it
			}
			_ = conn.Close()

			polltest.Eventually(
				t,
				20*time.Second,
				"the node logs: "+want,
				func() bool { return strings.Contains(log.String(), want) },
			)
		}
	})
}
