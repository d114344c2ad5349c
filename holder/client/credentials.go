package client

import (
	"context"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"sync/atomic"

	"google.golang.org/grpc/credentials"
	"google.golang.org/grpc/credentials/insecure"

	"github.com/leasenode/leasenode/internal/base/smallfile"
	"github.com/leasenode/leasenode/internal/base/tlsfiles"
	"github.com/leasenode/leasenode/lease"
)

// TLSFiles holds the paths of PEM files: the client's certificate and key, and the CA bundle that
// verifies the nodes. With a token, only CA is required. The files are reloaded when they change.
type TLSFiles struct{ Cert, Key, CA string }

// WithTokenFile authenticates with the bearer token in a file instead of a client certificate. It
// requires [WithTLS]. The file is reread so that the token can be rotated, and calls fail if it is
// unreadable, which the client logs. It must have one line that is not blank, and at most 16 KiB;
// otherwise [Dial] fails, or a running client logs an error and keeps its previous token. An empty
// path means no token. A pipe is read once, by the first [Dial] with this Option.
func WithTokenFile(path string) Option {
	if path == "" {
		return func(c *conns) { c.dialer.token = nil }
	}
	readFile := new(smallfile.Reader).ReadToken
	return func(c *conns) { c.dialer.token = &tokenSource{path: path, readFile: readFile} }
}

// WithToken is like [WithTokenFile], but uses a fixed token.
func WithToken(token string) Option {
	return func(c *conns) { c.dialer.token = &tokenSource{fixed: token} }
}

// tokenSource has the current token. It is a [credentials.PerRPCCredentials].
type tokenSource struct {
	path     string
	readFile func(path string) (string, error)
	fixed    string // used if path is empty
	// onReloadError is called when the file becomes unreadable, or invalid after it was valid.
	onReloadError func(error)

	previous atomic.Pointer[string] // the last valid token in the file
	stale    atomic.Bool            // the file has been reported since then
}

func (s *tokenSource) read() (string, error) {
	if s.path == "" {
		return smallfile.ParseToken([]byte(s.fixed))
	}
	token, err := s.readFile(s.path)
	if err == nil && token == "" {
		err = fmt.Errorf("read %s: the file is empty: %w a token", s.path, smallfile.ErrRejected)
	}
	if err == nil {
		s.previous.Store(&token)
		s.stale.Store(false)
		return token, nil
	}
	previous, invalid := s.previous.Load(), errors.Is(err, smallfile.ErrRejected)
	if previous == nil && invalid {
		return "", err
	}
	if reported := s.stale.Swap(true); !reported {
		s.onReloadError(err)
	}
	if !invalid {
		return "", err
	}
	return *previous, nil
}

// check rejects a token that no call could send. A missing file may yet appear.
func (s *tokenSource) check() error {
	if _, err := s.read(); errors.Is(err, smallfile.ErrRejected) {
		return fmt.Errorf("load client token: %w", err)
	}
	return nil
}

// GetRequestMetadata implements [credentials.PerRPCCredentials].
func (s *tokenSource) GetRequestMetadata(context.Context, ...string) (map[string]string, error) {
	token, err := s.read()
	if err != nil {
		return nil, fmt.Errorf("read client token: %w", err)
	}
	return map[string]string{"authorization": "Bearer " + token}, nil
}

// RequireTransportSecurity implements [credentials.PerRPCCredentials].
func (*tokenSource) RequireTransportSecurity() bool { return true }

// WithTLS enables TLS, which is mutual if files includes a client certificate. Each node's
// certificate must be valid for the host of its endpoint. [Dial] fails if the files cannot be read.
// A pipe is read once, by the first Dial with this Option.
//
// If all file names are empty, TLS is disabled and connections use plaintext.
func WithTLS(files TLSFiles) Option {
	reader := new(smallfile.Reader)
	return func(c *conns) { c.dialer.tls, c.dialer.tlsReader = tlsfiles.Files(files), reader }
}

// loadCredentials sets up the transport credentials.
func (c *conns) loadCredentials() error {
	c.dialer.credentials = insecure.NewCredentials()
	if !c.dialer.tls.Set() {
		if c.dialer.token != nil {
			return &lease.InvalidError{
				Field:   "token-file",
				Problem: "is set without TLS",
				Limit:   "used together with tls-ca",
			}
		}
		return nil
	}

	if err := c.dialer.tls.ValidateClient("tls-", c.dialer.token != nil); err != nil {
		return err
	}
	if c.dialer.token != nil {
		c.dialer.token.onReloadError = func(err error) {
			if errors.Is(err, smallfile.ErrRejected) {
				c.availability.Log.Error("the token file is invalid; keeping the previous token", "error", err)
			} else {
				c.availability.Log.Error("cannot read the token file; calls fail until it is readable", "error", err)
			}
		}
		if err := c.dialer.token.check(); err != nil {
			return err
		}
	}
	logFailure := func(err error) { c.availability.Log.Error(tlsfiles.Summary(err), "error", err) }
	forClients := tlsfiles.Allows(x509.ExtKeyUsageClientAuth)
	source, err := tlsfiles.OpenWith(c.dialer.tlsReader, c.dialer.tls, logFailure, forClients)
	if err != nil {
		return fmt.Errorf("load client certificates: %w", err)
	}
	c.dialer.credentials = reloadingCredentials{credentials.NewTLS(source.Client()), source}
	return nil
}

// reloadingCredentials uses the current certificate files for each new connection.
type reloadingCredentials struct {
	credentials.TransportCredentials
	source *tlsfiles.Source
}

// ClientHandshake implements [credentials.TransportCredentials].
func (r reloadingCredentials) ClientHandshake(
	ctx context.Context, authority string, conn net.Conn,
) (net.Conn, credentials.AuthInfo, error) {
	return credentials.NewTLS(r.source.Client()).ClientHandshake(ctx, authority, conn)
}

// Clone implements [credentials.TransportCredentials].
func (r reloadingCredentials) Clone() credentials.TransportCredentials {
	return reloadingCredentials{r.TransportCredentials.Clone(), r.source}
}
