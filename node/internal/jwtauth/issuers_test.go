package jwtauth_test

import (
	"crypto/rand"
	"crypto/rsa"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/hashicorp/go-hclog"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/server/access"
	"github.com/leasenode/leasenode/internal/test/issuertest"
	"github.com/leasenode/leasenode/internal/test/pipenet"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/internal/test/testsize"
	"github.com/leasenode/leasenode/lease"
	"github.com/leasenode/leasenode/node/internal/jwtauth"
)

// policyWithIssuers returns a policy with the given "issuers:" section, ready to verify tokens, and its metrics.
func policyWithIssuers(t testing.TB, section string) (*access.Policy, *prometheus.Registry) {
	t.Helper()
	return policyWithDialer(t, section, nil)
}

func policyWithDialer(t testing.TB, section string, dial jwtauth.Dialer) (*access.Policy, *prometheus.Registry) {
	t.Helper()
	registry := prometheus.NewRegistry()
	issuers, err := jwtauth.New(t.TempDir(), hclog.NewNullLogger(), registry, dial)
	require.NoError(t, err)
	t.Cleanup(issuers.Close)
	p, err := access.Parse([]byte("rules: [{identities: ['ci:a'], permissions: [admin]}]\n" + section))
	require.NoError(t, err)
	return issuers.Apply(p), registry
}

// writeJWKS writes a JWKS, and returns its path and the policy section for it.
func writeJWKS(t testing.TB, url string, jwks []byte) (path, section string) {
	path = filepath.Join(t.TempDir(), "jwks.json")
	require.NoError(t, os.WriteFile(path, jwks, 0o600))
	return path, fmt.Sprintf("issuers:\n  - issuer: %q\n    audience: leasenode\n    jwks_file: %q\n", url, path)
}

// login authenticates with token. It returns the error's code, or "" on success.
func login(p *access.Policy, token string) lease.Code {
	return lease.CodeOf(p.Check(access.Credentials{Token: token}, access.Requirement{}))
}

func TestInvalidTokensAreRejected(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		issuer := issuertest.StartOn(t, new(pipenet.Loopback).Listen)
		_, section := writeJWKS(t, issuer.URL, issuer.JWKS())
		p, _ := policyWithIssuers(t, section)
		changed := func(change func(*jwt.Claims)) string {
			claims := issuer.Claims("ci:a", time.Hour)
			change(&claims)
			return issuer.Sign(claims, jose.ES256, issuer.Key())
		}
		valid := changed(func(*jwt.Claims) {})
		if code := login(p, valid); code != "" {
			t.Fatalf("login with a valid token = %q, want success", code)
		}
		if n := testing.AllocsPerRun(1000, func() { login(p, valid) }); n > 5 {
			t.Errorf("%v allocations: the result is not cached", n)
		}
		parts := strings.Split(valid, ".") // the header, the claims and the signature
		other := strings.Split(issuer.Token("ci:b", time.Hour), ".")
		for name, token := range map[string]string{
			"expired":   issuer.Token("ci:a", -time.Second),
			"no expiry": changed(func(c *jwt.Claims) { c.Expiry = nil }),
			"not valid yet": changed(func(c *jwt.Claims) {
				c.NotBefore = jwt.NewNumericDate(time.Now().Add(2 * time.Minute))
			}),
			"wrong audience":  changed(func(c *jwt.Claims) { c.Audience = jwt.Audience{"other"} }),
			"no audience":     changed(func(c *jwt.Claims) { c.Audience = nil }),
			"wrong issuer":    changed(func(c *jwt.Claims) { c.Issuer += "/other" }),
			"too large":       changed(func(c *jwt.Claims) { c.ID = strings.Repeat("a", 16<<10) }),
			"empty subject":   issuer.Token("", time.Hour),
			"long subject":    issuer.Token(strings.Repeat(":", 513), time.Hour),
			"URI subject":     issuer.Token("spiffe://example.org/a", time.Hour),
			"address subject": issuer.Token("@2001:db8::/64", time.Hour),
			"two lines":       issuer.Token("ci:a\nb", time.Hour),
			"unsigned":        base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + parts[1] + ".",
			"no signature":    parts[0] + "." + parts[1] + ".",
			"other claims":    parts[0] + "." + other[1] + "." + parts[2],
			"HMAC": issuer.Sign(issuer.Claims("ci:a", time.Hour), jose.HS256, jose.JSONWebKey{
				Key:   issuer.JWKS(),
				KeyID: issuer.Key().KeyID,
			}),
			"malformed": "..",
		} {
			if code := login(p, token); code != lease.CodeUnauthenticated {
				t.Errorf("%s: login = %q, want UNAUTHENTICATED", name, code)
			}
		}
	})
}

// The names of certificates and static tokens, such as "admin", are usually single words.
func TestSubjectCannotPassForCertificate(t *testing.T) {
	issuer := issuertest.Start(t)
	_, section := writeJWKS(t, issuer.URL, issuer.JWKS())
	unprefixed, _ := policyWithIssuers(t, section)
	prefixed, _ := policyWithIssuers(t, section+"    identity_prefix: 'ci:'")
	for _, subject := range []string{"admin", "admin@example.org", "spiffe://example.org/admin"} {
		credentials := access.Credentials{Token: issuer.Token(subject, time.Hour)}
		err := unprefixed.Check(credentials, access.Requirement{})
		require.ErrorIs(t, err, lease.ErrUnauthenticated, subject)
		assert.ErrorContains(t, err, "identity_prefix", subject)
		assert.Equal(t, "ci:"+subject, prefixed.Identity(credentials))
	}
	const serviceAccount = "system:serviceaccount:orders:app"
	assert.Equal(t, serviceAccount, unprefixed.Identity(access.Credentials{Token: issuer.Token(serviceAccount, time.Hour)}))
}

// Each issuer's identities get its prefix, and a key of the second issuer cannot sign for the first. An empty identity
// means that the token is rejected.
func TestIssuersHaveSeparateKeysAndPrefixes(t *testing.T) {
	one := issuertest.Start(t)
	two := issuertest.Start(t)
	private, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	key := jose.JSONWebKey{Key: private}
	jwks, err := json.Marshal(jose.JSONWebKeySet{Keys: []jose.JSONWebKey{key.Public()}})
	require.NoError(t, err)
	_, first := writeJWKS(t, one.URL, one.JWKS())
	_, second := writeJWKS(t, two.URL, jwks)
	// Join the two sections into one list of issuers.
	first += "    identity_prefix: one/"
	second = strings.TrimPrefix(second, "issuers:") + "    identity_prefix: two/"
	p, _ := policyWithIssuers(t, first+second)
	for token, want := range map[string]string{
		one.Token("a", time.Hour):                             "one/a",
		one.Token("", time.Hour):                              "",
		two.Sign(two.Claims("a", time.Hour), jose.RS256, key): "two/a",
		two.Sign(one.Claims("a", time.Hour), jose.RS256, key): "",
	} {
		if got := p.Identity(access.Credentials{Token: token}); got != want {
			t.Errorf("Identity() = %q, want %q", got, want)
		}
	}
}

// A node follows changes of the file with an issuer's public keys.
func TestKeyFileIsReloaded(t *testing.T) {
	issuer := issuertest.Start(t)
	synctest.Test(t, func(t *testing.T) {
		path, section := writeJWKS(t, issuer.URL, issuer.JWKS())
		p, registry := policyWithIssuers(t, section)
		replace := func(text []byte) {
			synctest.Wait()
			require.NoError(t, os.WriteFile(path, text, 0o600))
			time.Sleep(3 * time.Second) // the file is read every 2 s
		}
		old := issuer.Token("ci:a", time.Hour)
		control := access.NewControl(p)
		watch, release, err := control.While(t.Context(), access.Credentials{Token: old}, access.Requirement{})
		require.NoError(t, err)
		defer release()

		// An invalid file counts as a failure, and leaves the old key in use.
		replace([]byte("{}"))
		assert.Empty(t, login(p, old))
		metrics, err := registry.Gather()
		require.NoError(t, err)
		if failures := metrics[0].GetMetric()[0].GetCounter().GetValue(); failures != 1 {
			t.Errorf("%v failures, want 1", failures)
		}

		// A token with the new key is "unavailable" until the file has that key.
		issuer.Rotate()
		current := issuer.Token("ci:a", time.Minute)
		assert.Equal(t, lease.CodeUnavailable, login(p, current))
		replace(issuer.JWKS())
		assert.Empty(t, login(p, current))

		// A watch that was authorized with the old key ends.
		control.EndStale()
		if watch.Err() == nil {
			t.Error("a watch outlives its key")
		}

		// A minute later, the old key is unknown, and the current token has expired.
		time.Sleep(time.Minute)
		assert.Equal(t, lease.CodeUnauthenticated, login(p, old))
		assert.Equal(t, lease.CodeUnauthenticated, login(p, current))
	})
}

// A flood of tokens with random key IDs must cause at most one fetch every 2 s.
func TestUnknownKeysAreFetchedAtALimitedRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var network pipenet.Loopback
		issuer := issuertest.StartOn(t, network.Listen)
		began := time.Now()
		p, _ := policyWithDialer(t, issuer.Policy, network.Dial)
		old := issuer.Token("ci:a", time.Hour)
		polltest.Eventually(t, 30*time.Second, "the key is fetched", func() bool { return login(p, old) == "" })
		issuer.Rotate()
		polltest.Eventually(t, 30*time.Second, "the new key is fetched", func() bool {
			for range testsize.Pick(50, 5) {
				login(p, issuer.Sign(issuer.Claims("ci:a", time.Hour), jose.ES256, jose.JSONWebKey{
					Key:   issuer.Key().Key,
					KeyID: rand.Text(),
				}))
			}
			return login(p, issuer.Token("ci:a", time.Hour)) == ""
		})
		if got, limit := issuer.Fetches.Load(), 1+int64(time.Since(began)/(2*time.Second)); got > limit {
			t.Errorf("%d fetches, want at most %d", got, limit)
		}
		if login(p, old) == "" {
			t.Error("a withdrawn key is accepted")
		}
	})
}

func BenchmarkCachedToken(b *testing.B) {
	issuer := issuertest.Start(b)
	_, section := writeJWKS(b, issuer.URL, issuer.JWKS())
	p, _ := policyWithIssuers(b, section)
	token := issuer.Token(strings.Repeat(":", 512), time.Hour) // about the size of a service-account token
	for b.Loop() {
		if code := login(p, token); code != "" {
			b.Fatalf("login with a valid token = %q, want success", code)
		}
	}
}

func TestKeyFileAsEditorsSaveIt(t *testing.T) {
	issuer := issuertest.Start(t)
	path, section := writeJWKS(t, issuer.URL, fmt.Appendf(nil, "\ufeff\r\n  %s \r\n\r\n", issuer.JWKS()))
	p, _ := policyWithIssuers(t, section)
	require.NoError(t, new(jwtauth.Issuers).CheckFiles(p))
	assert.Empty(t, login(p, issuer.Token("ci:a", time.Hour)))

	for content, want := range map[string]string{"\xff\xfe{\x00}\x00": "UTF-8", "# keys\n{\"keys\": []}": "not a JWKS"} {
		require.NoError(t, os.WriteFile(path, []byte(content), 0o600))
		err := new(jwtauth.Issuers).CheckFiles(p)
		assert.ErrorContains(t, err, path)
		assert.ErrorContains(t, err, want)
	}
}
