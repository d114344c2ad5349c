package browsertest

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/lease"
)

// policy lets a token read some keys, and the certificate of the test do everything.
const policy = `tokens:
  - identity: dashboard
    sha256: %x
rules:
  - identities: [dashboard]
    permissions: [read]
    keys: ["orders/*"]
  - identities: [test]
    permissions: [read, hold, admin]
    keys: ["*"]
`

// startWithPolicy starts a node with TLS and the policy for token. It returns the node's address, and a client that
// may do everything.
func startWithPolicy(t *testing.T, token string) (string, *client.Client) {
	dir := t.TempDir()
	if err := certs.CreateCA(dir, time.Now()); err != nil {
		t.Fatal(err)
	}
	for _, r := range []certs.Request{{Name: "n1", Hosts: []string{"127.0.0.1"}}, {Name: "test"}} {
		if err := certs.Issue(dir, r, time.Now()); err != nil {
			t.Fatal(err)
		}
	}
	file := filepath.Join(dir, "policy.yaml")
	if err := os.WriteFile(file, fmt.Appendf(nil, policy, sha256.Sum256([]byte(token))), 0o600); err != nil {
		t.Fatal(err)
	}
	c := clustertest.New(t, programs.Leasenode(t), 1)
	addr, ca := c.Nodes[0].APIAddr, filepath.Join(dir, certs.CAFile)
	cert, key := certs.Paths(dir, "n1")
	c.Flags = func(int) []string {
		return []string{
			"--policy", file,
			"--tls-cert", cert, "--tls-key", key, "--tls-ca", ca,
			"--peer-tls-cert", cert, "--peer-tls-key", key, "--peer-tls-ca", ca,
		}
	}
	clientCert, clientKey := certs.Paths(dir, "test")
	c.Options = []client.Option{client.WithTLS(client.TLSFiles{Cert: clientCert, Key: clientKey, CA: ca})}
	c.StartAll()
	holder, err := client.Dial(c.Endpoints(), c.Options...)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = holder.Close() })
	return addr, holder
}

// The page prompts for a token, and then for a prefix that the token can read.
func TestPageRespectsTokenPermissions(t *testing.T) {
	chromium(t)
	const token = "a token that is long enough to be hard to guess"
	addr, holder := startWithPolicy(t, token)
	granted, err := holder.Acquire(t.Context(), lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	attach(t, holder, granted.Record, time.Hour)

	// On a phone, the details of a key must not cover the banner.
	p := open(t, "https://"+addr+"/#/leases?key=orders%2F7", phone())
	p.click("#trouble button", "Enter token…")
	p.press(token + "\r")
	p.awaitText(".now.held", "worker-1")
	p.awaitText(".epochs", "current")
	p.awaitText("#trouble button", "Enter token…") // for one with more permissions
	p.capture("token-phone")
	p.click("#details button", "×")
	p.await("the details are closed", "document.querySelector('#details').hidden")
	p.awaitText("#trouble", "Enter a prefix that you have permission to read")
	p.do("look at the prefix", chromedp.Focus("#prefix"))
	p.press("orders/\r")
	p.awaitText(".by-key", "worker-1")

	// The token and the prefix survive a reload.
	p.do("reload", chromedp.Reload())
	p.awaitText(".by-key", "worker-1")

	// The token cannot list sessions, so the time left of an attached lease shows only in its details.
	p.click("#views a", "Sessions")
	p.awaitText(".count", "Cannot list sessions")
	p.click("#views a", "Leases")
	p.awaitText(".by-key .left", "held")
	p.click(".choice-bar label", "Expiring")
	p.awaitText(".empty", "some are not checked")
	p.click(".choice-bar label", "Held")
	p.click(".by-key .key", "7")
	p.awaitText(".now", "left")

	// It cannot evict either. The error names its identity.
	p.click("#details button", "Evict…")
	p.click("dialog button", "Evict")
	p.awaitText("dialog .problem", "dashboard")
}
