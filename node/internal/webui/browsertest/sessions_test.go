package browsertest

import (
	"testing"
	"time"

	"github.com/leasenode/leasenode/lease"
)

// attach attaches the lease of r to a new session, and returns the request that renews the session.
func attach(t *testing.T, store lease.Store, r lease.Record, ttl time.Duration) lease.RenewSessionRequest {
	t.Helper()
	opened, err := store.OpenSession(t.Context(), lease.OpenSessionRequest{Owner: r.Owner, TTL: ttl})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := store.Renew(t.Context(), lease.RenewRequest{Key: r.Key, Owner: r.Owner, Epoch: r.Epoch, TTL: ttl, Session: opened.Session.ID}); err != nil {
		t.Fatal(err)
	}
	return lease.RenewSessionRequest{Session: opened.Session.ID, Owner: r.Owner}
}

// The renewal of a session produces no event for its leases, so the page has to poll. The test waits until less
// than half of the TTL, 15 s, is left, and renews. The page must then show more than that again.
func TestPageFollowsSessionRenewals(t *testing.T) {
	const ttl = 30 * time.Second
	c := start(t)
	p := open(t, c.urls[c.follower()]+"#/leases?key=orders%2F7", desktop())
	renewal := attach(t, c.c, c.acquire(lease.AcquireRequest{Key: "orders/7", Owner: "worker-1", TTL: ttl}), ttl)
	p.awaitText(".facts", "Session")
	p.awaitText(".row.soon", "worker-1")
	if _, err := c.c.RenewSession(t.Context(), renewal); err != nil {
		t.Fatal(err)
	}
	p.awaitText(".by-key .left", "renewing, TTL 30 s")
	p.await("the details count from the renewal", `/(\d+) s left/.exec(document.querySelector('.now').innerText)?.[1] > 16`)
	p.click("#views a", "Sessions")
	p.click(".by-session .owner", "worker-1")
	p.awaitText(".by-key", "orders/7")
}
