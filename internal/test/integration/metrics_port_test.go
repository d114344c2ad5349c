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
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/test/issuertest"
	"github.com/leasenode/leasenode/node"
)

// httpCredentials has an HTTP client's credentials: a certificate name, a token, both or neither.
type httpCredentials struct{ name, token string }

// httpGet returns the status and the body of a GET request.
func (p *metricsPort) httpGet(v httpCredentials, url string) (int, string) {
	a := p.authority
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
	transport := p.cluster.transport(config)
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

const (
	metricsPagePath = "/metrics"               // needs the permission "metrics"
	profilePagePath = "/debug/pprof/goroutine" // needs the permission "admin"
)

// prometheusPolicy continues policy, in which "reader" may only read keys, and "operator" has only "admin".
const prometheusPolicy = `  - identities: [prometheus, "ci:prometheus"]
    permissions: [metrics]
tokens:
  - identity: prometheus
    sha256: %x
`

// TestMetricsPortEnforcesPermissions runs a node with TLS and a policy, then with only TLS, and
// then with neither. The health checks never need credentials.
func TestMetricsPortEnforcesPermissions(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		a := newAuthority(t)
		c := secureCluster(t, a, 1)
		withTLS := c.configure
		port := &metricsPort{t: t, cluster: c, authority: a, addr: c.Reserve()}
		policyPath := filepath.Join(t.TempDir(), "policy.yaml")
		issuer := issuertest.StartOn(t, c.Network().Listen)
		tokenHash := sha256.Sum256([]byte("secret"))
		write(t, policyPath, []byte(issuer.Policy+policy+fmt.Sprintf(prometheusPolicy, tokenHash)))

		port.restart("https", func(cfg *node.Config, deps *node.Deps) {
			withTLS(cfg, deps)
			cfg.Policy = policyPath
		})
		port.checkStaticTokens()
		port.checkJWTs(issuer)
		port.checkCertificates()
		port.checkRejectionsGiveReasons()

		// Without a policy, any trusted certificate gives access.
		port.restart("https", withTLS)
		port.expect(httpCredentials{}, statusByPage{
			metricsPagePath: http.StatusUnauthorized,
			profilePagePath: http.StatusUnauthorized,
		})
		port.expect(httpCredentials{name: "reader"}, statusByPage{
			metricsPagePath: http.StatusOK,
			profilePagePath: http.StatusOK,
		})

		// Without TLS, everyone has access.
		withoutTLS := func(*node.Config, *node.Deps) {}
		c.options = nil // the cluster's own clients must stop using TLS too
		port.restart("http", withoutTLS)
		for _, page := range []string{metricsPagePath, profilePagePath, "/readyz"} {
			code, _ := port.get(httpCredentials{}, page)
			assert.Equal(t, http.StatusOK, code, "GET %s on a node without TLS", page)
		}
	})
}

// metricsPort is the metrics port of a cluster's only node.
type metricsPort struct {
	t            *testing.T
	cluster      *cluster
	authority    authority
	scheme, addr string
}

func (p *metricsPort) checkStaticTokens() {
	p.expect(httpCredentials{}, statusByPage{
		metricsPagePath: http.StatusUnauthorized,
		profilePagePath: http.StatusUnauthorized,
	})
	p.expect(httpCredentials{token: "other"}, statusByPage{
		metricsPagePath: http.StatusUnauthorized,
		profilePagePath: http.StatusUnauthorized,
	})
	p.expect(httpCredentials{token: "secret"}, statusByPage{
		metricsPagePath: http.StatusOK,
		profilePagePath: http.StatusForbidden,
	})

	code, _ := p.get(httpCredentials{token: strings.Repeat("x", 24<<10)}, "/livez")
	assert.Equal(p.t, http.StatusRequestHeaderFieldsTooLarge, code, "24 KiB of headers")
}

func (p *metricsPort) checkJWTs(issuer *issuertest.Issuer) {
	p.cluster.eventually("a JWT is accepted", func(context.Context) bool {
		code, _ := p.get(httpCredentials{token: issuer.Token("ci:prometheus", time.Hour)}, metricsPagePath)
		return code == http.StatusOK
	})

	expired := issuer.Token("ci:prometheus", -time.Hour)
	p.expect(httpCredentials{token: expired}, statusByPage{metricsPagePath: http.StatusUnauthorized})

	// The issuer signs with a new key, which the node cannot fetch. So it cannot tell whether the token is valid.
	issuer.Hangs.Store(true)
	issuer.Rotate()
	unverifiable := issuer.Token("ci:prometheus", time.Hour)
	p.expect(httpCredentials{token: unverifiable}, statusByPage{metricsPagePath: http.StatusServiceUnavailable})
}

func (p *metricsPort) checkCertificates() {
	p.expect(httpCredentials{name: "prometheus"}, statusByPage{
		metricsPagePath: http.StatusOK,
		profilePagePath: http.StatusForbidden,
	})
	p.expect(httpCredentials{name: "reader"}, statusByPage{
		metricsPagePath: http.StatusForbidden,
		profilePagePath: http.StatusForbidden,
	})
	// A certificate takes precedence over a token.
	p.expect(httpCredentials{name: "reader", token: "secret"}, statusByPage{
		metricsPagePath: http.StatusForbidden,
		profilePagePath: http.StatusForbidden,
	})
	// The permission "admin" does not include "metrics".
	p.expect(httpCredentials{name: "operator"}, statusByPage{
		metricsPagePath: http.StatusForbidden,
		profilePagePath: http.StatusOK,
	})
}

func (p *metricsPort) checkRejectionsGiveReasons() {
	_, text := p.get(httpCredentials{name: "reader"}, metricsPagePath)
	assert.Contains(p.t, text, `"reader"`, "the identity")
	assert.Contains(p.t, text, "metrics", "the missing permission")

	code, text := p.httpGet(httpCredentials{}, "http://"+p.addr+metricsPagePath)
	assert.Equal(p.t, http.StatusBadRequest, code, "GET without TLS")
	assert.Contains(p.t, text, "HTTPS")
}

// restart runs the node with another configuration, and waits until it is ready.
func (p *metricsPort) restart(scheme string, configure func(*node.Config, *node.Deps)) {
	p.cluster.Stop(0)
	p.scheme = scheme
	p.cluster.configure = func(cfg *node.Config, deps *node.Deps) {
		configure(cfg, deps)
		cfg.MetricsAddr = p.addr
	}
	p.cluster.startAll()
	p.cluster.eventually("the node is ready", func(context.Context) bool {
		code, _ := p.get(httpCredentials{}, "/readyz")
		return code == http.StatusOK
	})
}

func (p *metricsPort) get(creds httpCredentials, page string) (code int, body string) {
	p.t.Helper()
	return p.httpGet(creds, p.scheme+"://"+p.addr+page)
}

type statusByPage map[string]int

// expect checks the status of each page, and that the health checks succeed.
func (p *metricsPort) expect(creds httpCredentials, want statusByPage) {
	p.t.Helper()
	want["/livez"] = http.StatusOK
	want["/readyz"] = http.StatusOK
	for page, code := range want {
		if got, text := p.get(creds, page); got != code {
			p.t.Errorf("%+v: GET %s = %d, want %d: %.200s", creds, page, got, code, text)
		}
	}
}
