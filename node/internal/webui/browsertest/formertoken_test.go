package browsertest

import (
	"testing"
	"time"

	"github.com/chromedp/chromedp"

	"github.com/leasenode/leasenode/lease"
)

// awaitNoSecret waits until the word "secret" is neither in the URL, nor in a field or an element, even a hidden one.
func (p *page) awaitNoSecret() {
	p.t.Helper()
	p.await("no name is left", `![location.href, document.body.outerHTML,
		...[...document.querySelectorAll('input')].map((field) => field.value)].join().includes('secret')`)
}

// A click copies a name into the URL. It must not outlast the token that has read it.
func TestPageDropsNamesWithItsToken(t *testing.T) {
	chromium(t)
	addr, store, policyFile := startWithPolicy(t)
	startCandidate(t, store, "notes", "secret-replica")
	granted, err := store.Acquire(t.Context(), lease.AcquireRequest{Key: "secret/plan", Owner: "secret-owner", TTL: time.Hour})
	if err != nil {
		t.Fatal(err)
	}
	attach(t, store, granted.Record, time.Hour)

	p := open(t, "https://"+addr+"/", desktop())
	run := func(name, address string, test func()) {
		t.Run(name, func(sub *testing.T) {
			p.t = sub
			defer func() { p.t = t }()
			p.enterToken(auditorToken)
			p.awaitText("#summary", "keys")
			p.goTo(address)
			test()
			p.awaitNoSecret()
		})
	}

	run("key", "#/leases", func() {
		p.click(".by-key .key", "secret/plan")
		p.awaitText(".now", "secret-owner")
		p.enterToken(token)
	})
	run("replica", "#/services", func() {
		p.click(".by-replica .owner", "secret-replica")
		p.enterToken("a wrong token")
	})
	run("owner", "#/leases?by=owners", func() {
		p.click(".by-group .group", "secret-owner")
		p.enterToken("")
	})
	run("prefix", "#/leases?by=prefixes", func() {
		p.click(".by-group .group", "secret/")
		p.enterToken(token)
	})
	run("back", "#/leases", func() {
		p.click(".by-key .key", "secret/plan")
		p.click("#views a", "Cluster")
		p.enterToken(token)
		p.do("reload", chromedp.Reload())
		p.traverse(-1)
	})
	run("shared link", "#/leases", func() {
		p.enterToken("")
		p.goTo("#/leases?key=secret%2Fplan")
		p.enterToken("a wrong token")
		p.awaitText("#trouble", "rejected your token")
		p.enterToken(auditorToken)
		p.awaitText(".now", "secret-owner")
		p.awaitText("#summary", "keys")
		p.do("reload", chromedp.Reload())
		p.awaitText(".now", "secret-owner")
		p.press(escapeKey)
		p.enterToken("")
	})
	run("sessions", "#/sessions?prefix=orders%2F", func() { // the watch of this prefix stays permitted
		p.awaitText(".by-session", "secret-owner")
		writePolicy(p.t, policyFile, `[read], keys: ["*"]`, `[read], keys: ["orders/*"]`)
		p.awaitText(".count", "Cannot list sessions")
	})
}
