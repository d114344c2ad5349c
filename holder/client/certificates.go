package client

import (
	"context"
	"fmt"
	"net"
	"os"
	"strings"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/lease"
)

// TLSFiles are PEM files: the client's certificate and its key, and the CAs that sign those of
// the nodes. All three are needed without a token. They are read again when they change.
type TLSFiles struct{ Cert, Key, CA string }

// WithTokenFile has the client say who it is by the token in a file, in place of a certificate:
// then [TLSFiles] needs the CAs only. The file is read again, so that a token can be
// replaced. One that cannot be read fails the calls. An empty path means no token.
func WithTokenFile(path string) Option {
	if path == "" {
		return func(c *conns) { c.token = nil }
	}
	return func(c *conns) { c.token = func() ([]byte, error) { return os.ReadFile(path) } }
}

// WithToken is [WithTokenFile] for a token that stays the same as long as the client is open.
func WithToken(token string) Option {
	return func(c *conns) { c.token = func() ([]byte, error) { return []byte(token), nil } }
}

// tokenSource returns the current token. It is a [credentials.PerRPCCredentials].
type tokenSource func() ([]byte, error)

// GetRequestMetadata implements [credentials.PerRPCCredentials].
func (s tokenSource) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	token, err := s()
	if err != nil {
		return nil, fmt.Errorf("read client token: %w", err)
	}
	return map[string]string{"authorization": "Bearer " + strings.TrimSpace(string(token))}, nil
}

// RequireTransportSecurity implements [credentials.PerRPCCredentials].
func (tokenSource) RequireTransportSecurity() bool { return true }

// WithTLS has the client's connections encrypted, and both sides prove who they are. The
// certificate of a node has to name the host of its endpoint. Files that cannot be read are an
// error of [Dial].
func WithTLS(files TLSFiles) Option { return func(c *conns) { c.tls = tlsfiles.Files(files) } }

// openCertificates reads the certificates that the client is to have.
func (c *conns) openCertificates() error {
	c.credentials = insecure.NewCredentials()
	if !c.tls.Set() {
		if c.token != nil {
			return &lease.InvalidError{Field: "token-file", Problem: "is set without TLS", Limit: "used together with tls-ca"}
		}
		return nil
	}
	if err := c.tls.ValidateClient("tls-", c.token != nil); err != nil {
		return err
	}
	source, err := tlsfiles.Open(c.tls, func(err error) { c.availability.Log.Error("TLS reload failed", "error", err) })
	if err != nil {
		return fmt.Errorf("load client certificates: %w", err)
	}
	c.credentials = reloading{credentials.NewTLS(source.Client()), source}
	return nil
}

// reloading are credentials that read their files again for new connections.
type reloading struct {
	credentials.TransportCredentials
	source *tlsfiles.Source
}

// ClientHandshake implements [credentials.TransportCredentials].
func (r reloading) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	return credentials.NewTLS(r.source.Client()).ClientHandshake(ctx, authority, conn)
}

// Clone implements [credentials.TransportCredentials].
func (r reloading) Clone() credentials.TransportCredentials {
	return reloading{r.TransportCredentials.Clone(), r.source}
}
