package browsertest

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// A view that may not read its data says so, and gives advice that the user can follow there.
func TestDeniedViewsSayWhatToDo(t *testing.T) {
	chromium(t)
	addr, _, _ := startWithPolicy(t, `["orders/*"]`, `["orders/*", "replicas/*"]`)
	p := open(t, "https://"+addr+"/", desktop())
	for _, tt := range []struct{ name, token, view, selector, text string }{
		{"signed out", "", "leases", ".count", "Cannot list leases"},
		{"leases", token, "leases", ".count", "Cannot list leases"},
		{"activity", token, "activity", ".count", "Cannot list events"},
		{"services", token, "services", ".count", "Cannot list replicas"},
		{"cluster", token, "cluster", "#trouble", "open Leases and enter a prefix"},
		{"sessions", token, "sessions", "#trouble", "open Leases and enter a prefix"},
	} {
		t.Run(tt.name, func(sub *testing.T) {
			p.t = sub
			defer func() { p.t = t }()
			p.enterToken(tt.token)
			p.goTo("#/" + tt.view)
			p.awaitText(tt.selector, tt.text)
			p.awaitText("#trouble button", "Enter token…")
			p.capture("denied-" + tt.name)
		})
	}
}

// The key changes owners while the dialog is open. The node's message for that is meant for a holder.
func TestStaleEvictionAddressesTheOperator(t *testing.T) {
	c := start(t)
	held := c.hold("orders/7", "first")
	p := open(t, c.urls[0]+"#/leases?key=orders%2F7", desktop())
	p.click("#details button", "Evict…")
	c.release(held)
	c.acquire(lease.AcquireRequest{Key: held.Key, Owner: "second", TTL: time.Hour})
	p.click("dialog button", "Evict")
	p.awaitText("dialog .problem", "Nothing was evicted, because the lease at epoch 1 has already ended.")
	p.capture("stale-eviction")
}
