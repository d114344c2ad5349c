package browsertest

import (
	"os"
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// axe is the accessibility checker from npm.
const axe = "node_modules/axe-core/axe.min.js"

// Each view must pass the automated WCAG 2.2 checks, on a light desktop and on a dark phone.
func TestAccessibility(t *testing.T) {
	rules, err := os.ReadFile(axe)
	if err != nil {
		t.Skipf("run npm ci here first: %v", err)
	}

	// Give every view something to show: a held key with a waiter, a key that has changed owners and is in a session,
	// and a service with a tenant.
	c := start(t)
	c.acquire(lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: time.Hour, Attributes: map[string]string{"zone": "a"}})
	released := c.acquire(lease.AcquireRequest{Key: "orders/8", Owner: "worker-1", TTL: time.Hour})
	c.release(released)
	attach(t, c.c, c.acquire(lease.AcquireRequest{Key: "orders/8", Owner: "worker-2", TTL: time.Hour}), time.Hour)
	c.waits("orders/7", "worker-2", time.Hour)
	c.startReplica("notes", "web-1", "acme")

	for _, s := range []screen{desktop(), phone().dark()} {
		p := open(t, c.urls[0], s)
		p.awaitText(".by-key", "orders/7")
		read[string](p, string(rules)+"; ''") // loads axe into the page; read needs a string as the result
		for _, view := range []struct{ address, ready string }{
			{"#/leases", "orders/7"},
			{"#/leases?by=owners", "worker-2"},
			{"#/leases?find=nothing", "No matching leases"},
			{"#/leases?key=orders%2F7", "Wait queue"},
			{"#/activity", "handed off"},
			{"#/sessions", "worker-2"},
			{"#/services", "web-1"},
			{"#/cluster", "Settings"},
		} {
			p.goTo(view.address)
			p.awaitText("body", view.ready)
			p.checkAccessibility(s.name + " " + s.scheme + " " + view.address)
		}
		p.click("button[aria-label='Change n2']", "Change…")
		p.awaitText("dialog", "Remove from the cluster")
		p.checkAccessibility(s.name + " " + s.scheme + " dialog")
	}
}

// checkAccessibility runs axe on the current view.
func (p *page) checkAccessibility(what string) {
	p.t.Helper()
	const run = `axe.run(document, {runOnly: ['wcag2a', 'wcag2aa', 'wcag21aa', 'wcag22aa', 'best-practice']}).then(({violations}) =>
		violations.flatMap((v) => v.nodes.slice(0, 3).map((n) => v.impact + ' ' + v.id + ': ' + n.html.slice(0, 200) + ' ' + n.failureSummary)))`
	for _, violation := range read[[]string](p, run) {
		p.t.Errorf("%s: %s", what, violation)
	}
}
