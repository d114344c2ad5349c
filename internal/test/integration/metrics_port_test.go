package integration_test

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/test/issuertest"
	"github.com/leasenode/leasenode/node"
)

// httpCredentials has an HTTP client's credentials: a certificate name, a token, both or neither.
type httpCredentials struct{ name, token string }

// httpGet returns the status and the body of a GET request.
func (a authority) httpGet(v httpCredentials, url string) (int, string) {
	a.t.Helper()
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM(read(a.t, filepath.Join(a.dir, certs.CAFile)))
	config := &tls.Config{RootCAs: roots}
	if v.name != "" {
		files := a.files(v.name)
		certificate, err := tls.LoadX509KeyPair(files.Cert, files.Key)
		require.NoError(a.t, err)
		config.Certificates = []tls.Certificate{certificate}
	}
	transport := &http.Transport{TLSClientConfig: config}
	defer transport.CloseIdleConnections()
	request, err := http.NewRequestWithContext(a.t.Context(), http.MethodGet, url, nil)
	require.NoError(a.t, err)
	if v.token != "" {
		request.Header.Set("Authorization", "Bearer "+v.token)
	}
	result, err := (&http.Client{Transport: transport, Timeout: time.Minute}).Do(request)
	require.NoError(a.t, err)
	defer result.Body.Close()
	text, err := io.ReadAll(result.Body)
	require.NoError(a.t, err)
	return result.StatusCode, string(text)
}

// TestMetricsPortEnforcesPermissions runs a node with TLS and a policy, then with only TLS, and
// then with neither. The health checks never need credentials.
func TestMetricsPortEnforcesPermissions(t *testing.T) {
	t.Parallel()
	a := newAuthority(t)
	c := secureCluster(t, a, 1)
	addr := c.Reserve()
	path := filepath.Join(t.TempDir(), "policy.yaml")
	issuer := issuertest.Start(t)
	write(t, path, []byte(issuer.Policy+policy+fmt.Sprintf("  - identities: [prometheus]\n    permissions: [metrics]\ntokens:\n  - identity: prometheus\n    sha256: %x\n", sha256.Sum256([]byte("secret")))))
	secured := c.configure
	restartWith := func(scheme, policy string) {
		c.Stop(0)
		c.configure = func(cfg *node.Config, deps *node.Deps) {
			secured(cfg, deps)
			cfg.MetricsAddr = addr
			cfg.Policy = policy
		}
		c.startAll()
		c.eventually("the node is ready", func(context.Context) bool {
			code, _ := a.httpGet(httpCredentials{}, scheme+"://"+addr+"/readyz")
			return code == http.StatusOK
		})
	}
	const metrics, profile = "/metrics", "/debug/pprof/goroutine"
	expect := func(creds httpCredentials, want map[string]int) {
		t.Helper()
		want["/livez"], want["/readyz"] = http.StatusOK, http.StatusOK
		for page, code := range want {
			if got, text := a.httpGet(creds, "https://"+addr+page); got != code {
				t.Errorf("%+v: GET %s = %d, want %d: %.200s", creds, page, got, code, text)
			}
		}
	}

	restartWith("https", path)
	expect(httpCredentials{}, map[string]int{metrics: http.StatusUnauthorized, profile: http.StatusUnauthorized})
	expect(httpCredentials{token: "other"}, map[string]int{metrics: http.StatusUnauthorized, profile: http.StatusUnauthorized})
	expect(httpCredentials{token: "secret"}, map[string]int{metrics: http.StatusOK, profile: http.StatusForbidden})
	if code, _ := a.httpGet(httpCredentials{token: strings.Repeat("x", 24<<10)}, "https://"+addr+"/livez"); code != http.StatusRequestHeaderFieldsTooLarge {
		t.Errorf("24 KiB of headers: got status %d, want 431", code)
	}
	c.eventually("a JWT is accepted", func(context.Context) bool {
		code, _ := a.httpGet(httpCredentials{token: issuer.Token("prometheus", time.Hour)}, "https://"+addr+metrics)
		return code == http.StatusOK
	})
	expect(httpCredentials{token: issuer.Token("prometheus", -time.Hour)}, map[string]int{metrics: http.StatusUnauthorized})
	issuer.Hangs.Store(true)
	issuer.Rotate()
	expect(httpCredentials{token: issuer.Token("prometheus", time.Hour)}, map[string]int{metrics: http.StatusServiceUnavailable})
	expect(httpCredentials{name: "prometheus"}, map[string]int{metrics: http.StatusOK, profile: http.StatusForbidden})
	expect(httpCredentials{name: "reader"}, map[string]int{metrics: http.StatusForbidden, profile: http.StatusForbidden})
	expect(httpCredentials{name: "reader", token: "secret"}, map[string]int{metrics: http.StatusForbidden, profile: http.StatusForbidden})
	expect(httpCredentials{name: "operator"}, map[string]int{metrics: http.StatusForbidden, profile: http.StatusOK})
	if _, text := a.httpGet(httpCredentials{name: "reader"}, "https://"+addr+metrics); !strings.Contains(text, `"reader"`) || !strings.Contains(text, "metrics") {
		t.Errorf("rejection = %s, want the identity and the permission", text)
	}
	if code, text := a.httpGet(httpCredentials{}, "http://"+addr+metrics); code != http.StatusBadRequest || !strings.Contains(text, "HTTPS") {
		t.Errorf("GET without TLS = %d, %s, want 400 that mentions HTTPS", code, text)
	}

	restartWith("https", "")
	expect(httpCredentials{}, map[string]int{metrics: http.StatusUnauthorized, profile: http.StatusUnauthorized})
	expect(httpCredentials{name: "reader"}, map[string]int{metrics: http.StatusOK, profile: http.StatusOK})

	secured = func(*node.Config, *node.Deps) {}
	c.options = nil
	restartWith("http", "")
	for _, page := range []string{metrics, profile, "/readyz"} {
		if code, _ := a.httpGet(httpCredentials{}, "http://"+addr+page); code != http.StatusOK {
			t.Errorf("GET %s on a node without TLS = %d, want 200", page, code)
		}
	}
}
