package browsertest

import (
	"crypto/sha256"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/leasenode/leasenode/holder/client"
	"github.com/leasenode/leasenode/internal/base/certs"
	"github.com/leasenode/leasenode/internal/test/clustertest"
	"github.com/leasenode/leasenode/internal/test/polltest"
	"github.com/leasenode/leasenode/lease"
)

// policy lets one token read some keys, another read all, and the certificate of the test do everything.
const policy = `tokens:
  - identity: dashboard
    sha256: %s
  - identity: auditor
    sha256: %s
rules:
  - {identities: [auditor], permissions: [read], keys: ["*"]}
  - identities: [dashboard]
    permissions: [read]
    keys: ["orders/*"]
  - identities: [test]
    permissions: [read, hold, admin]
    keys: ["*"]
`

// The tokens of the identities "dashboard" and "auditor".
const (
	token        = "a token that is long enough to be hard to guess"
	auditorToken = "another token that is long enough to be hard to guess"
)

func digest(token string) string { return fmt.Sprintf("%x", sha256.Sum256([]byte(token))) }

// writePolicy replaces the policy in file, with each old text in it replaced by the new one that follows.
func writePolicy(t *testing.T, file string, oldnew ...string) {
	text := strings.NewReplacer(oldnew...).Replace(fmt.Sprintf(policy, digest(token), digest(auditorToken)))
	if err := os.WriteFile(file, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

// startWithPolicy starts a node with TLS and the policy. It returns the node's address, a client that may do everything,
// and the policy's file, whose directory has the certificates. oldnew is for writePolicy.
func startWithPolicy(t *testing.T, oldnew ...string) (string, *client.Client, string) {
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
	writePolicy(t, file, oldnew...)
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
	return addr, holder, file
}

// The page prompts for a token, and then for a prefix that the token can read.
func TestPageRespectsTokenPermissions(t *testing.T) {
	chromium(t)
	addr, holder, _ := startWithPolicy(t)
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

// holdResponses keeps the page from seeing the responses to its calls, until the test calls deliver(). window.held has
// their URLs.
const holdResponses = `(() => {
	const send = window.fetch;
	const { promise: delivery, resolve } = Promise.withResolvers();
	window.held = [];
	window.fetch = async (url, options) => {
		const isHeld = options.headers.Authorization?.includes(%s) && !url.includes('watch');
		const response = await send(url, options);
		if (!isHeld) return response;
		const body = await response.json();
		window.held.push(url);
		await delivery;
		return { ok: response.ok, status: response.status, json: async () => body };
	};
	window.deliver = () => { resolve(); return new Promise((done) => setTimeout(done, 0, true)); };
	return true;
})()`

// Nothing that the page has read with one token remains in any view, once it has another or that one is refused.
func TestPageDropsItsDataWithItsToken(t *testing.T) {
	chromium(t)
	for name, tt := range map[string]struct {
		lose        func(p *page, policyFile string)
		keepsStatus bool // any identity with a rule may read that
	}{
		"another token": {keepsStatus: true, lose: func(p *page, _ string) {
			p.click("#help", "?")
			p.click("dialog button", "Token…")
			p.press(token + "\r")
		}},
		"cleared, with responses in flight": {lose: func(p *page, _ string) {
			read[bool](p, fmt.Sprintf(holdResponses, quote(auditorToken)))
			p.await("calls are in flight", "['status', 'history', 'waiters'].every((path) => held.join().includes(path))")
			p.click("#help", "?")
			p.click("dialog button", "Token…")
			p.click("dialog button", "Clear token")
			read[bool](p, "deliver()")
		}},
		"withdrawn": {lose: func(p *page, policyFile string) {
			p.click("#details button", "Evict…") // this dialog names the owner
			writePolicy(p.t, policyFile, digest(auditorToken), digest("its successor"))
		}},
		"permission withdrawn": {keepsStatus: true, lose: func(p *page, policyFile string) {
			writePolicy(p.t, policyFile, `[read], keys: ["*"]`, `[read], keys: ["orders/*"]`)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			addr, holder, policyFile := startWithPolicy(t)
			for _, r := range []lease.AcquireRequest{
				{Key: "payroll/1", Owner: "secret-owner", TTL: time.Hour, Attributes: map[string]string{"a": "secret-value"}},
				{Key: "payroll/secret-key", Owner: "o", TTL: time.Hour},
			} {
				granted, err := holder.Acquire(t.Context(), r)
				if err != nil {
					t.Fatal(err)
				}
				attach(t, holder, granted.Record, time.Hour)
			}
			p := open(t, "https://"+addr+"/#/activity?events=all", desktop())
			p.click("#trouble button", "Enter token…")
			p.press(auditorToken + "\r")
			p.awaitText("#view", "secret-key")
			p.goTo("#/leases?key=payroll%2F1")
			p.awaitText(".by-key", "secret-key")
			p.awaitText(".epochs", "secret-owner")
			p.awaitText("#summary", "2 keys")

			tt.lose(p, policyFile)
			p.awaitText("#trouble button", "Enter token…")
			p.await("the details are closed", "document.querySelector('#details').hidden")
			p.goTo("#/leases?key=payroll%2F1")
			p.awaitText("#details", "Unavailable")
			p.capture("token-" + strings.Fields(name)[0])
			for _, view := range []string{"leases", "activity", "sessions", "services", "cluster"} {
				p.goTo("#/" + view + "?events=all&key=payroll%2F1")
				p.awaitText("#views [aria-current]", strings.ToUpper(view[:1])+view[1:])
				html := read[string](p, "document.body.outerHTML")
				if strings.Contains(html, "secret") || !tt.keepsStatus && strings.Contains(html, "2 keys") {
					t.Errorf("the view %s still has data:\n%s", view, p.text("body"))
				}
			}

			// The page works again with a token that may read.
			writePolicy(t, policyFile, "orders/*", "*")
			p.goTo("#/leases")
			polltest.Eventually(t, timeout, "the policy is reloaded", func() bool {
				return read[bool](p, fmt.Sprintf("fetch('v1/leases', {headers: {Authorization: %s}}).then((r) => r.ok)", quote("Bearer "+token)))
			})
			p.click("#help", "?")
			p.click("dialog button", "Token…")
			p.press(token + "\r")
			p.awaitText(".by-key", "secret-owner")
			p.awaitText("#summary", "2 keys")
		})
	}
}
