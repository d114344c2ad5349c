// Package issuertest is a fake OpenID Connect issuer for tests. Like a Kubernetes API server, it has
// its own CA and requires a bearer token for discovery.
package issuertest

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
)

// DiscoveryToken is the bearer token that the issuer requires.
const DiscoveryToken = "discovery-s3cret"

// Issuer signs tokens and serves its key. It is safe for concurrent use.
type Issuer struct {
	URL string
	// Policy is the "issuers" section of a policy that trusts the issuer.
	Policy string
	// While Hangs is set, requests get no response. While Fails is set, they get an error that quotes their bearer
	// token, so that a test can check that the token does not leak.
	Hangs, Fails atomic.Bool
	// Fetches counts the requests for the key.
	Fetches atomic.Int64

	t   testing.TB
	key atomic.Pointer[jose.JSONWebKey]
}

// Start starts an issuer on a loopback port. It stops with the test.
func Start(t testing.TB) *Issuer {
	return StartOn(t, func(addr string) (net.Listener, error) { return net.Listen("tcp", addr) })
}

// StartOn is [Start] on the network of listen.
func StartOn(t testing.TB, listen func(addr string) (net.Listener, error)) *Issuer {
	ln, err := listen("127.0.0.1:0")
	if err != nil {
		t.Fatal(err)
	}
	i := &Issuer{t: t}
	i.Rotate()
	server := &httptest.Server{Listener: ln, Config: &http.Server{Handler: http.HandlerFunc(i.serve)}}
	server.StartTLS()
	t.Cleanup(func() {
		server.CloseClientConnections()
		server.Close()
	})

	i.URL = server.URL
	ca := filepath.Join(t.TempDir(), "ca.pem")
	token := filepath.Join(t.TempDir(), "token")
	certificate := pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: server.Certificate().Raw})
	i.check(os.WriteFile(ca, certificate, 0o600))
	i.check(os.WriteFile(token, []byte(DiscoveryToken+"\n"), 0o600))
	i.Policy = fmt.Sprintf("issuers:\n  - {issuer: %q, audience: leasenode, ca_file: %q, token_file: %q}\n",
		i.URL, ca, token)
	return i
}

func (i *Issuer) check(err error) {
	if err != nil {
		i.t.Error(err)
	}
}

// serve serves the public key at /keys, and the discovery document, which points there, at any other path.
func (i *Issuer) serve(w http.ResponseWriter, r *http.Request) {
	authorization := r.Header.Get("Authorization")
	switch {
	case i.Hangs.Load():
		<-r.Context().Done()
	case i.Fails.Load() || authorization != "Bearer "+DiscoveryToken:
		http.Error(w, authorization, http.StatusForbidden)
	case r.URL.Path == "/keys":
		i.Fetches.Add(1)
		_, _ = w.Write(i.JWKS())
	default:
		_, _ = fmt.Fprintf(w, `{"issuer": "https://%s", "jwks_uri": "https://%[1]s/keys"}`, r.Host)
	}
}

// Rotate withdraws the key and generates another.
func (i *Issuer) Rotate() {
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	i.check(err)
	i.key.Store(&jose.JSONWebKey{Key: key, KeyID: rand.Text()})
}

// Key returns the current private key.
func (i *Issuer) Key() jose.JSONWebKey { return *i.key.Load() }

// JWKS returns the current public key as a key set.
func (i *Issuer) JWKS() []byte {
	text, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{i.key.Load().Public()}})
	i.check(err)
	return text
}

// Claims returns valid claims. The expiry is rounded down to a second.
func (i *Issuer) Claims(subject string, lifetime time.Duration) jwt.Claims {
	return jwt.Claims{
		Issuer:   i.URL,
		Subject:  subject,
		Audience: jwt.Audience{"leasenode"},
		Expiry:   jwt.NewNumericDate(time.Now().Add(lifetime)),
	}
}

// Token returns a valid token.
func (i *Issuer) Token(subject string, lifetime time.Duration) string {
	return i.Sign(i.Claims(subject, lifetime), jose.ES256, i.Key())
}

// Sign returns a token with any claims and key.
func (i *Issuer) Sign(claims jwt.Claims, algorithm jose.SignatureAlgorithm, key jose.JSONWebKey) string {
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: algorithm, Key: key}, nil)
	i.check(err)
	token, err := jwt.Signed(signer).Claims(claims).Serialize()
	i.check(err)
	return token
}

// Project imitates a projected service account token of Kubernetes. It returns the path of a file with a valid
// token, which it replaces five times per lifetime until the test ends.
func (i *Issuer) Project(subject string, lifetime time.Duration) (path string) {
	path = filepath.Join(i.t.TempDir(), "token")
	replace := func() {
		// No fsync: it can take longer than the token lives.
		i.check(os.WriteFile(path+".new", []byte(i.Token(subject, lifetime)), 0o600))
		i.check(os.Rename(path+".new", path))
	}

	replace()
	done := make(chan struct{})
	go func() {
		defer close(done)
		for {
			select {
			case <-i.t.Context().Done():
				return
			case <-time.After(lifetime / 5):
				replace()
			}
		}
	}()
	i.t.Cleanup(func() { <-done })
	return path
}
