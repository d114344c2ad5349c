package jwtauth

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"

	"github.com/leasenode/leasenode/internal/base/smallfile"
	"github.com/leasenode/leasenode/internal/server/access"
)

const (
	fetchTimeout     = 30 * time.Second
	maxResponseBytes = 1 << 20
)

// Dialer connects to an issuer at host:port.
type Dialer func(ctx context.Context, addr string) (net.Conn, error)

// fetch returns the public keys of an issuer as a JSON Web Key Set (JWKS), from a file or by OpenID
// Connect discovery. It reads all files each time, since they are rotated.
func fetch(ctx context.Context, files *smallfile.Reader, dial Dialer, from access.KeySource) ([]byte, error) {
	if from.JWKSFile != "" {
		return files.ReadText(from.JWKSFile)
	}
	transport, err := newTransport(files, from)
	if err != nil {
		return nil, err
	}
	defer transport.base.CloseIdleConnections()
	if dial != nil {
		transport.base.DialContext = func(ctx context.Context, _, addr string) (net.Conn, error) { return dial(ctx, addr) }
	}

	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	client := &http.Client{Transport: transport}
	// Discovery reads a well-known document under the issuer's URL, which has the URL of the keys.
	provider, err := oidc.NewProvider(oidc.ClientContext(ctx, client), from.URL)
	if err != nil {
		return nil, fmt.Errorf("discovery: %w", err)
	}

	var discovered struct {
		JWKS string `json:"jwks_uri"`
	}
	if err := provider.Claims(&discovered); err != nil {
		return nil, fmt.Errorf("discovery: %w", err)
	}

	request, err := http.NewRequestWithContext(ctx, http.MethodGet, discovered.JWKS, nil)
	if err != nil {
		return nil, fmt.Errorf("jwks_uri: %w", err)
	}
	response, err := client.Do(request)
	if err != nil {
		return nil, err
	}
	defer response.Body.Close()
	return io.ReadAll(response.Body)
}

// issuerTransport is the HTTP transport for requests to an issuer. It allows only HTTPS, and limits the size of
// responses. If the issuer requires a token for reading its keys, the transport adds it.
type issuerTransport struct {
	base  *http.Transport
	token string
}

func newTransport(files *smallfile.Reader, from access.KeySource) (*issuerTransport, error) {
	t := &issuerTransport{base: &http.Transport{Proxy: http.ProxyFromEnvironment, TLSHandshakeTimeout: fetchTimeout}}
	if from.CAFile != "" {
		bundle, err := files.ReadBundle(from.CAFile)
		if err != nil {
			return nil, fmt.Errorf("ca_file: %w", err)
		}
		t.base.TLSClientConfig = &tls.Config{RootCAs: smallfile.Pool(bundle)}
	}
	if from.TokenFile != "" {
		token, err := files.ReadToken(from.TokenFile)
		if err != nil {
			return nil, fmt.Errorf("token_file: %w", err)
		}
		if token == "" { // the requests would be anonymous
			return nil, fmt.Errorf("token_file: %s is blank", from.TokenFile)
		}
		t.token = token
	}
	return t, nil
}

// RoundTrip implements [http.RoundTripper].
func (t *issuerTransport) RoundTrip(request *http.Request) (*http.Response, error) {
	if request.URL.Scheme != "https" {
		return nil, errors.New("keys are fetched only over https")
	}
	redirected := request.Response != nil // a redirect may lead to another host, which must not get the token
	if t.token != "" && !redirected {
		request = request.Clone(request.Context())
		request.Header.Set("Authorization", "Bearer "+t.token)
	}
	response, err := t.base.RoundTrip(request)
	if err != nil {
		return nil, err
	}
	if response.StatusCode >= http.StatusBadRequest {
		_ = response.Body.Close() // the error omits the body, which may quote the token
		return nil, fmt.Errorf("HTTP status %d", response.StatusCode)
	}
	response.Body = http.MaxBytesReader(nil, response.Body, maxResponseBytes)
	return response, nil
}
