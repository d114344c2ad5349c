package browsertest

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io"
	"log"
	"net/http"
	"net/http/httptest"
	"net/http/httputil"
	"net/url"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/test/issuertest"
)

// withCertificate returns a URL at which a browser reaches the node at addr with a new client certificate for name.
// A relay presents it, because Chromium takes certificates only from the system's store. dir has the CA.
func withCertificate(t *testing.T, addr, dir, name string) string {
	t.Helper()
	if err := certs.Issue(dir, certs.Request{Name: name}, time.Now()); err != nil {
		t.Fatal(err)
	}
	certificate, err := tls.LoadX509KeyPair(certs.Paths(dir, name))
	if err != nil {
		t.Fatal(err)
	}
	ca, err := os.ReadFile(filepath.Join(dir, certs.CAFile))
	if err != nil {
		t.Fatal(err)
	}
	config := &tls.Config{Certificates: []tls.Certificate{certificate}, RootCAs: x509.NewCertPool()}
	config.RootCAs.AppendCertsFromPEM(ca)
	relay := httputil.NewSingleHostReverseProxy(&url.URL{Scheme: "https", Host: addr})
	relay.Transport = &http.Transport{TLSClientConfig: config, ForceAttemptHTTP2: true}
	relay.ErrorLog = log.New(io.Discard, "", 0) // the page cancels its watches
	server := httptest.NewServer(relay)
	t.Cleanup(server.Close)
	return server.URL
}

func (p *page) enterToken(token string) {
	p.t.Helper()
	p.click("#help", "?")
	p.click("dialog button", "Token…")
	read[string](p, "document.querySelector('#token').value = "+quote(token))
	p.click("dialog button", "Use token")
}

// Each kind of credential shows what its identity may read, and a failure says what is wrong.
func TestSignIn(t *testing.T) {
	chromium(t)
	issuer := issuertest.Start(t)
	addr, store, policyFile := startWithPolicy(t, "rules:\n", issuer.Policy+`rules:
  - {identities: [alice, "ci:orders"], permissions: [read], keys: ["orders/*", "replicas/orders/*"]}
  - {identities: ["ci:replicas"], permissions: [read], keys: ["replicas/*"]}
`)
	startCandidate(t, store, "orders", "web-a")
	const services = "/#/services?prefix=orders%2F"
	checkLeadersStatus := func(p *page, service string, want int) {
		p.t.Helper()
		got := read[int](p, fmt.Sprintf(`import('./api.js').then(({ get }) => get('ui/leaders', { service: %s }))
			.then(() => 200, (error) => error.status)`, quote(service)))
		if got != want {
			p.t.Errorf("the leaders of %s have status %d, want %d", service, got, want)
		}
	}

	t.Run("certificate", func(t *testing.T) {
		p := open(t, withCertificate(t, addr, filepath.Dir(policyFile), "alice")+services, desktop())
		p.awaitText(".by-replica .row", "web-a\n1\nleader")
		checkLeadersStatus(p, "payroll", http.StatusForbidden)
		p.goTo("#/leases")
		p.awaitText("#trouble", `"alice" does not have permission`)
	})

	t.Run("tokens", func(t *testing.T) {
		p := open(t, "https://"+addr+services, desktop())
		p.awaitText("#trouble", "You are not signed in")
		checkLeadersStatus(p, "orders", http.StatusUnauthorized)

		p.enterToken("“" + token + "”")
		p.awaitText("dialog .problem", "The token is invalid")
		p.capture("token-invalid")
		p.click("dialog button", "Cancel")

		p.enterToken("a wrong token")
		p.awaitText("#trouble", "rejected your token")
		p.awaitText("#trouble button", "Enter token…")

		p.enterToken(token)
		p.awaitText("#trouble", `needs permission to read both "orders/*" and "replicas/orders/*"`)
		p.capture("token-services")
		checkLeadersStatus(p, "orders", http.StatusForbidden)

		p.enterToken(issuer.Token("ci:orders", time.Hour))
		p.goTo("#/services?prefix=orders%2F") // the prefix was dropped with the former token
		p.awaitText(".by-replica .row", "web-a\n1\nleader")

		p.enterToken(issuer.Token("ci:replicas", time.Hour)) // may not read the leader's key
		p.awaitText("#trouble", `"ci:replicas" does not have permission`)
		checkLeadersStatus(p, "orders", http.StatusForbidden)

		p.enterToken(issuer.Token("ci:orders", -time.Hour))
		p.awaitText("#trouble", "rejected your token")
		p.awaitTexts(".rows .owner")
	})
}
